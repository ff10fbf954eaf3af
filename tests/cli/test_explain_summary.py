"""By default, `jmsclient explain` prints the risks that a setting removes, one line per choice, and a count of the rest."""

import re

import pytest

from jmsclient import Delivery, Retry, TriggerOptions, Worker
from jmsclient.cli.explain import JAVA_SESSIONS
from jmsclient.cli.main import main
from jmsclient_jvm.profiles.base import Profile
from tests.support.cli import json_lines

SAFE = {"id_from": "body.id", "timeout": 20}
READ_AHEAD = {"destination": "orders?readAheadAllowed=YES", "non_persistent": "read_ahead"}
AMQP, JAVA = "amqp://broker.invalid", "artemis://broker.invalid?classpath=."


def book(order: dict) -> None: ...


def book_all(orders: list[dict]) -> None: ...


def forward(order: dict, delivery: Delivery) -> None: ...


@pytest.fixture
def explain(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "1000")

    def explain(*arguments, url=AMQP, destination="orders", handler=book, **settings):
        worker = Worker(url, history=f"sqlite:{tmp_path / 'history.db'}")
        worker.trigger(destination, **settings)(book_all if "batch" in settings else handler)
        monkeypatch.setattr("jmsclient.cli.explain.load_worker", lambda *_: worker)
        assert main(["explain", "app:worker", *arguments]) == 0
        return capsys.readouterr().out

    return explain


def rows(text):
    return [row.strip() for row in text.splitlines() if row.startswith("  ")]


def test_each_removable_risk_has_its_setting_and_the_rest_is_counted(explain):
    text = explain()
    assert rows(text) == [
        '[TWICE] Sender repeats. Remedy: set id_from="body.KEY".',
        "[BLOCKS] Handler hangs. Remedy: set timeout=SECONDS.",
    ]
    assert text.splitlines()[-1].startswith("1 other risk remains. --all")
    assert sum(row.startswith("[") for row in rows(explain("--all"))) == 3
    assert rows(explain(**SAFE)) == ["No further setting removes a risk."]


@pytest.mark.parametrize(
    ("settings", "start"),
    [
        ({"batch": 50}, "You chose batch=50: a call gets up to 50 messages"),
        ({"micro_batch": 8}, "You chose micro_batch=8"),
        (READ_AHEAD, "[LOST] You chose read ahead: a kill loses up to"),
        ({"in_doubt": "acknowledge"}, '[LOST] You chose in_doubt="acknowledge", which allows this for: Killed during the handler'),
        ({"in_doubt": "run"}, '[TWICE] You chose in_doubt="run"'),
        ({"on_error": "acknowledge"}, '[LOST] You chose on_error="acknowledge"'),
        ({"retry": Retry(3)}, "[TWICE] You chose retry"),
        ({"suspend_after": 3}, "[BLOCKS] You chose suspend_after=3"),
        ({"options": TriggerOptions(abandoned="retry")}, '[TWICE] You chose abandoned="retry"'),
        ({"destination": "topic:///news", "subscription": None}, "[LOST] You chose subscription=None"),
    ],
    ids=str,
)
def test_choice_takes_one_line_without_advice_against_it(explain, settings, start):
    [row] = rows(explain(**SAFE, **settings))
    assert row.startswith(start)
    assert "Remedy" not in row


def test_choice_does_not_hide_a_setting_that_removes_the_rest_of_a_risk(explain):
    text = explain(non_persistent="bypass", timeout=20)
    assert ('Sender repeats. Remedy: set id_from="body.KEY".' in text, 'non_persistent="check"' in text) == (True, False)


def test_outgoing_messages_get_their_settings(explain):
    assert re.search(r"\[LOST\].* Outgoing messages. Remedy: set .*(outbox|transacted)=True", explain(handler=forward, **SAFE))


@pytest.mark.parametrize(
    ("url", "settings", "size"),
    [
        (AMQP, {"prefetch": 20}, 20),
        (AMQP, {"rate_limit": "30/s"}, 30),
        (AMQP, {**READ_AHEAD, "options": TriggerOptions(read_ahead_messages=40)}, 40),
        (JAVA, {"concurrency": 4}, 64),
        (f"{JAVA}&sessions=100", {"concurrency": 2}, 50),
        (JAVA, {"transacted": True}, 1),
    ],
)
def test_lowered_batch_is_shown_with_the_size_that_will_be_used(explain, url, settings, size):
    assert re.search(f"batch=100, which .* lowers to {size}:", explain(url=url, batch=100, **settings))
    [kill] = [row for row in json_lines(explain("--format=json", url=url, batch=100, **settings)) if row["situation"] == "kill"]
    assert re.findall(r"affect (\d+) messages", kill["text"]) == ([str(size)] if size > 1 else [])


def test_default_of_sessions_is_the_backends():
    assert Profile.max_sessions == JAVA_SESSIONS


def test_json_is_whole_without_all(explain):
    assert explain("--format=json", retry=3) == explain("--format=json", "--all", retry=3)


def test_trigger_with_other_rules_says_so(explain):
    assert rows(explain(destination="orders?offset=first"))[0].startswith("Not covered: a trigger on one of RabbitMQ's streams")
