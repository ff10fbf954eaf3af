"""Checks of listing all keys, and of scanning, counting and finding parked messages (TR-34). Only the first needs more than the
defaults of `DocumentHistory`.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from itertools import islice

import pytest

from jmsclient.errors import ConfigurationError, UnsupportedFeatureError
from jmsclient.history import Claim, DocumentHistory, ParkedMessage
from jmsclient.history.ids import stored_id
from jmsclient.history.results import ParkedCount
from jmsclient.testing.history_conformance.steps import TRIGGER, park, rule


def _ids(messages: Iterable[ParkedMessage]) -> list[str]:
    return [message.id for message in messages]


def _park_in_turn(history: DocumentHistory, keys: Iterable[tuple[str, str]]) -> None:
    for trigger, id_ in keys:
        history.park(trigger, id_, token="parker", envelope=id_.encode(), reason="abandoned")
        time.sleep(0.002)


class ListingChecks:
    """The checks of `scan_parked`, `count_parked`, `find_parked` and `scan_entries`."""

    def test_scan_of_entries_lists_each_key_once_in_the_order_of_time(self, history: DocumentHistory) -> None:
        try:
            history.reports()
        except UnsupportedFeatureError:
            pytest.skip("the store does not implement scan_entries")
        history.complete("a", "expired", token="t", history_ttl=0.001)
        history.complete("a", "no message", source="position", token="t")
        for trigger, id_, source in [("a", "1", "uuid"), ("b", "3", "key"), ("a", "2", "JMSMessageID"), ("a", "1", "key")]:
            time.sleep(0.003)
            history.complete(trigger, id_, source=source, token="t", outcome="dead_lettered")
        listed = [(report.trigger, report.key, report.source, len(report.others)) for report in history.reports(on_gap=str)]
        assert listed == [("b", "3", "key", 0), ("a", "2", "JMSMessageID", 0), ("a", "1", "key", 1)]
        assert [(report.key, report.state) for report in history.reports("b", on_gap=str)] == [("3", "dead-lettered")]

    @rule("TR-34")
    def test_scan_continues_behind_each_cursor(self, history: DocumentHistory) -> None:
        _park_in_turn(history, [("b", "4"), ("a", "3"), ("a", "2"), ("b", "1")])
        messages = list(history.scan_parked(page_size=1))
        assert [message.envelope for message in messages] == [b"4", b"3", b"2", b"1"]
        for number, message in enumerate(messages, 1):
            assert _ids(history.scan_parked(after=message.cursor)) == _ids(messages[number:])
        assert _ids(history.scan_parked("a")) == ["3", "2"]
        with pytest.raises(ConfigurationError, match="cursor"):
            list(history.scan_parked(after="page 2"))

    @rule("TR-34")
    def test_scan_skips_nothing_while_messages_are_decided(self, history: DocumentHistory) -> None:
        _park_in_turn(history, [(TRIGGER, id_) for id_ in "54321"])
        [first] = islice(history.scan_parked(), 1)
        history.decide(TRIGGER, first.id, "new", "operator")
        seen = []
        for message in history.scan_parked(after=first.cursor, page_size=2):
            history.decide(TRIGGER, message.id, "duplicate", "operator")
            seen.append(message.id)
        assert seen == list("4321")
        assert _ids(history.scan_parked(decided=True, page_size=2)) == list("54321")

    @rule("TR-34")
    def test_count_covers_the_messages_that_need_a_decision(self, history: DocumentHistory) -> None:
        assert history.count_parked() == ParkedCount(0, 0.0)
        _park_in_turn(history, [(TRIGGER, "decided"), (TRIGGER, "1"), (TRIGGER, "2"), ("other", "3")])
        history.decide(TRIGGER, "decided", "new", "operator")
        age = history.in_doubt()[0].age
        count = history.count_parked()
        assert (count.messages, count.exact) == (3, True)
        assert age <= count.oldest < 60.0
        assert [history.count_parked(trigger).messages for trigger in (TRIGGER, "other", "none")] == [2, 1, 0]

    @rule("TR-34")
    def test_find_needs_only_the_id(self, history: DocumentHistory) -> None:
        keys = [("a", "JMSMessageID"), ("a", "uuid"), ("b", "uuid")]
        for trigger, source in keys:
            history.park(trigger, "1", source=source, token="parker", envelope=b"x", reason="abandoned")
        history.decide("b", "1", "new", "operator")
        assert sorted((message.trigger, message.source) for message in history.find_parked("1")) == keys
        assert [message.decision for message in history.find_parked("1", "b")] == ["new"]
        assert [message.source for message in history.find_parked("1", "a", source="uuid")] == ["uuid"]
        assert history.find_parked("2") == []

    @rule("TR-32")
    def test_find_accepts_a_long_id_and_its_hash(self, history: DocumentHistory) -> None:
        park(history, "x" * 300)
        hashed = stored_id("x" * 300)
        assert _ids(history.find_parked("x" * 300)) == _ids(history.find_parked(hashed)) == [hashed]

    @rule("TR-34")
    def test_abandoned_run_needs_a_decision_and_a_live_run_is_not_listed(self, history: DocumentHistory) -> None:
        for id_, lease in (("abandoned", 0.0), ("running", 60.0)):
            park(history, id_)
            history.decide(TRIGGER, id_, "new", "operator")
            assert history.exchange([Claim(trigger=TRIGGER, id=id_, token="worker", lease=lease, decided=True)])[0].done
        for messages in (history.scan_parked(), history.find_parked("abandoned")):
            assert [(message.id, message.abandoned) for message in messages] == [("abandoned", True)]
        assert history.count_parked().messages == 1
        assert history.find_parked("running") == []
