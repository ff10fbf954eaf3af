"""The console and `top` give a suspension's last error, and say whether a monitor will resume the trigger (OP-9, TR-59)."""

import pytest
from rich.console import Console

from jmsclient import Retry, TransientError, TriggerOptions
from jmsclient.cli.top_view import render_overview
from jmsclient.history.notices import HEARTBEATS
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.rule("OP-9"), pytest.mark.timeout(400)]
NO_MONITOR = "No monitor will resume it"


def wait_for_explanation(shop, *phrases):
    def is_explained(now):
        return any(all(phrase in problem["text"] for phrase in phrases) for problem in now["problems"])

    return shop.poll("now", is_explained)


def resolve(request):
    raise TransientError("the bank is down")


@pytest.mark.parametrize(
    ("trigger", "error"),
    [
        ({"suspend_after": 1}, "ValueError: no vat"),
        ({"retry": Retry(0, on=(ValueError,)), "on_retry_failure": "suspend"}, "ValueError: no vat"),
        ({"suspend_after": 1, "id_from": "body.missing"}, "missing"),
        ({"resolver": resolve, "on_retry_failure": "suspend"}, "TransientError: the bank is down"),
    ],
)
@pytest.mark.slow_except(1)
def test_problem_has_the_last_error(open_shop, trigger, error):
    shop = open_shop(**trigger)
    if "resolver" in trigger:
        shop.history.claim("book", "17", source="uuid", lease=0.0)
    shop.send("17", fails="no vat")
    now = wait_for_explanation(shop, "The last error was", error, NO_MONITOR)
    assert "stays suspended" not in str(now["log"])
    terminal = Console(width=1000)
    with terminal.capture() as capture:
        terminal.print(render_overview(now))
    assert now["triggers"][0]["suspension"] in capture.get()


def test_heartbeat_has_the_explanation_until_the_trigger_resumes(open_shop):
    shop = open_shop(suspend_after=1)
    shop.send("17", fails="no vat")
    wait_until(lambda: any(NO_MONITOR in notice.text for notice in shop.history.notices.read(HEARTBEATS)))
    shop.act("resume_trigger", "book")
    now = shop.poll("now", lambda now: now["triggers"][0]["state"] == "enabled")
    assert now["triggers"][0]["suspension"] is None


@pytest.mark.parametrize(("tries", "phrase"), [(None, "Its monitor will resume it"), (1, "has used up monitor_tries")])
def test_problem_says_whether_the_monitor_still_runs(open_shop, tries, phrase):
    shop = open_shop(suspend_after=1, monitor=lambda: False, options=TriggerOptions(monitor_interval=0.05, monitor_tries=tries))
    shop.send("17", fails="no vat")
    assert phrase in wait_for_explanation(shop, phrase)["triggers"][0]["suspension"]


def test_last_error_outlasts_the_reopening_that_free_does(open_shop):
    shop = open_shop(suspend_after=1)
    shop.send("17", fails="no vat")
    shop.poll("now", lambda now: "no vat" in (now["triggers"][0]["suspension"] or ""))
    trigger = shop.worker.triggers["book"]
    trigger.disable()
    trigger._enable("test", suspended=trigger._lane_group.suspended)
    assert "no vat" in trigger.explain_suspension()
