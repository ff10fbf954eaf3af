"""Checks of the records that `Replace` writes, such as the steps of `Delivery.once`.

They are skipped on a store that does not claim `supports_records`.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from jmsclient.history import Claim, CommandBatch, DocumentHistory, Entry, Read, Replace, Reply, State
from jmsclient.testing.history_conformance.steps import TRIGGER

KIND = "steps"


def replacement(token: str, value: bytes, expected: str | None = None, id: str = "m", **settings: Any) -> Replace:  # noqa: A002
    """Return the command that writes the version `token` of a record."""
    return Replace(trigger=TRIGGER, id=id, source=KIND, token=token, value=value, expected=expected, **settings)


def write(history: DocumentHistory, token: str, value: bytes, expected: str | None = None, **settings: Any) -> Reply:
    """Write the version `token` of the record `m`."""
    return history.exchange([replacement(token, value, expected, **settings)])[0]


def version(record: Entry | None) -> tuple[str, bytes | None] | None:
    """Return a record's token and value, or None if there is no record."""
    assert record is None or record.state is State.RECORD
    return None if record is None else (record.token, record.value)


def read(history: DocumentHistory, id: str = "m") -> tuple[str, bytes | None] | None:  # noqa: A002
    """Return the token and value of a stored record."""
    return version(history.lookup(TRIGGER, id, source=KIND))


class RecordChecks:
    """A record changes only if its writer has seen its latest version."""

    @pytest.fixture
    def records(self, history: DocumentHistory) -> DocumentHistory:
        """Return the history, if it supports records."""
        if not history.supports_records:
            pytest.skip("the history has no records")
        return history

    @pytest.mark.parametrize("value", [b"", b"\x00\xff 1 2", b"x" * 200_000], ids=["empty", "binary", "long"])
    def test_record_is_created_and_replaced(self, records: DocumentHistory, value: bytes) -> None:
        assert read(records) is None
        assert write(records, "first one", b"old").done
        assert write(records, "second", value, "first one").done
        assert read(records) == ("second", value)

    @pytest.mark.parametrize("expected", [None, "", "older"])
    def test_changed_record_is_returned_and_not_replaced(self, records: DocumentHistory, expected: str | None) -> None:
        write(records, "theirs", b"kept")
        reply = write(records, "mine", b"refused", expected)
        assert not reply.done
        assert version(reply.entry) == read(records) == ("theirs", b"kept")

    def test_read_returns_an_entry_or_a_record(self, records: DocumentHistory) -> None:
        write(records, "mine", b"value")
        records.claim(TRIGGER, "m", source="uuid")
        reads = [Read(trigger=TRIGGER, id="m", source=source, token="") for source in (KIND, "uuid", "key")]
        record, entry, missing = (reply.entry for reply in records.exchange(reads))
        assert (version(record), entry and entry.state, missing) == (("mine", b"value"), State.PROCESSING, None)

    @pytest.mark.parametrize("ids", [["m"], ["m", "n", "o", "p", "q"]], ids=["one", "several"])
    @pytest.mark.parametrize("stored", [None, "m", "other"])
    def test_batch_of_reads_travels_with_claims(self, records: DocumentHistory, ids: list[str], stored: str | None) -> None:
        if stored:
            write(records, "mine", b"value", id=stored)
        reads = CommandBatch(Read(trigger=TRIGGER, id="", source=KIND, token=""), ids, [""] * len(ids))
        claims = CommandBatch(Claim(trigger=TRIGGER, id="", token=""), ids, ids)
        before, claimed, after = records.begin([reads, claims, reads]).replies()
        expected = [("mine", b"value") if id_ == stored else None for id_ in ids]
        assert [version(reply.entry) for reply in before] == [version(reply.entry) for reply in after] == expected
        assert [(reply.done, reply.entry, reply.attempt) for reply in claimed] == [(True, None, 1)] * len(ids)

    def test_read_sees_the_earlier_commands_of_its_exchange(self, records: DocumentHistory) -> None:
        reading = Read(trigger=TRIGGER, id="m", source=KIND, token="")
        before, _, after = records.exchange([reading, replacement("mine", b"value"), reading])
        assert (version(before.entry), version(after.entry)) == (None, ("mine", b"value"))

    def test_missing_record_is_not_replaced(self, records: DocumentHistory) -> None:
        reply = write(records, "mine", b"refused", "lost")
        assert (reply.done, reply.entry, read(records)) == (False, None, None)

    def test_repeated_replacement_succeeds(self, records: DocumentHistory) -> None:
        assert [write(records, "mine", b"value").done for _ in range(2)] == [True, True]

    def test_one_of_concurrent_replacements_succeeds(self, records: DocumentHistory) -> None:
        write(records, "first", b"")
        with ThreadPoolExecutor(4) as threads:
            replies = list(threads.map(lambda token: write(records, token, token.encode(), "first"), "abcd"))
        [winner] = [token for token, reply in zip("abcd", replies, strict=True) if reply.done]
        assert read(records) == (winner, winner.encode())

    def test_replacements_of_one_exchange_apply_in_order(self, records: DocumentHistory) -> None:
        commands = [replacement("a", b"1"), replacement("b", b"2", id="n"), replacement("c", b"3"), replacement("d", b"4", "a")]
        assert [reply.done for reply in records.exchange(commands)] == [True, True, False, True]
        assert (read(records), read(records, "n")) == (("d", b"4"), ("b", b"2"))

    def test_record_is_separate_from_its_message(self, records: DocumentHistory) -> None:
        write(records, "mine", b"value")
        claimed = records.claim(TRIGGER, "m")
        assert claimed.claimed
        records.complete(TRIGGER, "m", token=claimed.token)
        assert read(records) == ("mine", b"value")
        assert records.statistics() == {"completed": 1, KIND: 1}
        assert records.lookup("another trigger", "m", source=KIND) is None

    def test_replacement_sets_the_expiry_of_a_record(self, records: DocumentHistory) -> None:
        write(records, "long", b"value", history_ttl=400 * 86400.0)
        write(records, "short", b"value", "long", history_ttl=0.05)
        time.sleep(0.1)
        assert read(records) is None
        assert write(records, "new", b"value").done

    def test_caution_spares_a_record_that_has_changed_since_the_last_loss(self, records: DocumentHistory) -> None:
        write(records, "first", b"value")
        assert write(records, "second", b"value", "first", caution=86400.0).done
