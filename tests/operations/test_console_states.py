"""The console shows how a message has ended, also if no trigger has completed it."""

from importlib.resources import files
from typing import get_args

import pytest

from jmsclient.history.key_states import KeyState
from jmsclient.operations.console.timeline import SENTENCES, state_of, timeline_of
from jmsclient.operations.trace import TraceStep

WORDS = files("jmsclient.web").joinpath("page/words.js").read_text("utf-8")
STEPS = {
    "given up": {"event": "completed", "details": {"outcome": "given_up"}},
    "over limit": {"event": "completed", "details": {"outcome": "delivery_limit"}},
    "purged but kept": {"event": "purged", "details": {"kept": True}},
    "is visible": {"source": "broker"},
}


@pytest.mark.parametrize(
    ("events", "state"),
    [
        ("buffered, discarded", "discarded"),
        ("new, taken_message_gone, given_back, is retrying", "discarded"),
        ("new, discarded, is running", "discarded"),
        ("buffered, in_doubt, acknowledged", "discarded"),
        ("new, given_back, messages_discarded", "discarded"),
        ("struck", "discarded"),
        ("purged", "discarded"),
        ("buffered, purged but kept", "waiting"),
        ("buffered, expired", "expired"),
        ("buffered, messages_expired", "expired"),
        ("buffered, messages_deleted", "dropped"),
        ("buffered, in_doubt, dead_lettered, acknowledged", "failed"),
        ("new, dead_lettered, given_back, is retrying", "failed"),
        ("new, given_back, messages_dead_lettered", "failed"),
        ("buffered, over limit", "failed"),
        ("new, in_doubt, parked, acknowledged", "parked"),
        ("parked, buffered, discarded", "parked"),
        ("buffered, in_doubt, given_back", "waiting"),
        ("buffered, in_doubt, new, completed, acknowledged", "completed"),
        ("buffered, duplicate, acknowledged", "completed"),
        ("given up, buffered, duplicate, acknowledged", "failed"),
        ("completed, buffered, discarded", "completed"),
        ("discarded, is visible", "waiting"),
        ("put_back, messages_deleted, is visible", "waiting"),
        ("new, dead_lettered, put_back", "requeued"),
        ("put_back, new, messages_deleted", "running"),
    ],
)
def test_state_follows_the_steps(events, state):
    steps = [
        TraceStep(**{"time": time, "source": "journal", "event": event} | STEPS.get(event, {}))
        for time, event in enumerate(events.split(", "))
    ]
    assert state_of(steps) == state
    assert f"\t{state}: [" in WORDS


def test_timeline_has_a_sentence_for_each_state_of_a_key():
    assert {state for state in get_args(KeyState) if f"is {state}" not in SENTENCES} == {"no record", "unknown"}


def test_journal_does_not_hide_that_a_person_has_given_a_message_up():
    completed = TraceStep(time=1, source="journal", event="completed", details={"outcome": "decided: duplicate"})
    discarded = TraceStep(time=2, source="history", event="is discarded", details=completed.details)
    assert timeline_of([completed, discarded])[-1]["text"].startswith("Ended without success")


@pytest.mark.parametrize("state", ["discarded", "expired"])
def test_page_colours_a_lost_message_as_wrong(state):
    assert f'\t{state}: ["wrong"' in WORDS


def test_message_acknowledged_in_doubt_is_discarded(open_shop):
    shop = open_shop(in_doubt="acknowledge")
    shop.history.claim("book", "17", source="uuid", lease=0.0)
    shop.send("17")
    shop.poll("find", lambda page: [row["state"] for row in page["items"]] == ["discarded"], q="17")
