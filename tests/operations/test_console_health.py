"""The console reports what the health checks report, and names what it cannot see (OP-9)."""

import pytest

from jmsclient import ConfigurationError
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.concurrency.standstill import Standstill
from jmsclient.worker.health import Health
from jmsclient.worker.worker import current_run

pytestmark = pytest.mark.rule("OP-9")


def test_every_failing_health_check_is_a_problem_until_it_passes(shop, monkeypatch):
    trigger, transport = shop.worker.triggers["book"], current_run(shop.worker).transport
    with monkeypatch.context() as patch:
        patch.setattr("jmsclient.worker.problems.STANDSTILL_TIMEOUT", -1.0)
        patch.setattr(type(trigger), "standstills", {"send": Standstill(SYSTEM_CLOCK, "replies is full")})
        patch.setattr(trigger, "stuck_handlers", lambda _: "9 handlers hang")
        patch.setattr(transport, "missing_receivers", lambda: ["queue:///orders"])
        patch.setattr(transport, "unreceivable_messages", lambda: ["a message is too large"])
        assert Health(shop.worker).standstill() == "send: replies is full"
        causes = {
            "cannot send": "replies is full",
            "is stuck": "9 handlers",
            "lost a consumer": "orders",
            "cannot receive": "large",
        }
        for title, cause in causes.items():
            assert cause in shop.wait_for_problem(title)["text"]
    shop.poll("now", lambda now: now["headline"] == "All is well")


def test_missing_statistics_are_unknown_and_hide_no_dead_letter(shop, monkeypatch):
    def refuse(*_):
        raise ConfigurationError("no right")

    monkeypatch.setattr("jmsclient.operations.console.destinations._statistics", refuse)
    now = shop.poll("now", lambda now: now["headline"] == "No known problems")
    assert now["summary"].endswith("Unknown: the number of dead letters; the full backlog of orders.")
    shop.send("1", fails="key")
    shop.wait_for_problem("1 dead letter since the workers started")


def test_search_works_without_the_right_to_browse_the_dead_letters(shop, monkeypatch):
    def refuse(*arguments):
        raise ConfigurationError("not authorized")

    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.peek_messages", refuse)
    shop.make_in_doubt("order-1")
    for text in ("order-1", "order-"):
        found = shop.get("find", q=text)
        assert [row["id"] for row in found["items"]] == ["order-1"]
        assert "The dead letters were not searched: not authorized." in found["gaps"]


def test_incomplete_list_search_and_retry_say_so(shop, monkeypatch):
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.MAX_LETTERS", 2)
    shop.send("a", "b", "c", fails="key", iban="DE02120300")
    shop.poll("now", lambda now: now["counts"]["dead_letter"] == 3)
    (group,) = shop.reasons(2)
    shop.wait_for_problem("2 dead letters, and 1 not read yet")
    assert shop.get("reasons")["more"]
    found = shop.get("find", q="de02120300")
    assert (found["total"], found["gaps"][0]) == (2, "Only the first 2 messages of DLQ were read.")
    result = shop.act("drop", reason=group["reason"], until=group["last"])
    assert (result["count"], result["whole"], "may have more" in result["text"]) == (2, False, True)
