"""Tests a SQLite history whose file is removed, replaced or linked while it is open (TR-49, TR-53)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient.errors import HistoryUnavailableError, StoreError
from jmsclient.events import Event, subscribe
from jmsclient.history import Claim, Complete
from jmsclient.history.commands import Reply
from jmsclient.history.sql.sqlite import SqliteHistory

TRIGGER = "orders"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "history.db"


@pytest.fixture
def history(file: Path) -> Iterator[SqliteHistory]:
    with SqliteHistory(file) as history:
        yield history


def claim(history: SqliteHistory, id_: str, *, count: int = 1, ttl: float = 60.0) -> Reply:
    command = Claim(trigger=TRIGGER, id=id_, token=f"{id_}-{count}", delivery_count=count, history_ttl=ttl)
    return history.exchange([command])[0]


@pytest.mark.rule("TR-49")
def test_removed_file_makes_history_unavailable_and_is_not_recreated(history: SqliteHistory, file: Path) -> None:
    claim(history, "a")
    file.rename(file.with_name("elsewhere.db"))
    for call in (lambda: claim(history, "b"), lambda: claim(history, "b"), history.in_doubt, lambda: history.lookup(TRIGGER, "a")):
        with pytest.raises(HistoryUnavailableError, match="removed"):
            call()
    assert not file.exists()
    file.with_name("elsewhere.db").rename(file)
    reply = claim(history, "a", count=2)  # the restored file has lost no data
    assert (reply.done, reply.cautious, reply.entry is not None) == (False, False, True)


@pytest.mark.rule("TR-53")
def test_replaced_file_puts_history_in_cautious_mode(history: SqliteHistory, file: Path) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    claim(history, "a")
    file.unlink()
    with SqliteHistory(file) as other:  # creates a new file, as a starting worker would
        with pytest.raises(HistoryUnavailableError, match="was removed or replaced while it was in use"):
            claim(history, "a", count=2)
        for opened in (history, other):
            reply = claim(opened, "a", count=2)
            assert (reply.done, reply.cautious) == (False, True)
        first = claim(history, "new")
        assert (first.done, first.cautious) == (True, True)
        assert claim(history, "b", count=2, ttl=0.0).done  # history_ttl has passed since the loss
    unsubscribe()
    assert [(event.name, event.fields["reason"]) for event in events] == [("history_lost", "replaced")]
    with SqliteHistory(file) as later:
        assert not claim(later, "a", count=2).done
        assert max(later.seconds_since_loss(TRIGGER), history.seconds_since_loss(TRIGGER)) < 3600
        later.trust()
    history.decided(TRIGGER)
    assert history.seconds_since_loss(TRIGGER) == float("inf")


@pytest.mark.parametrize("log", ["history.db-wal", "history.db-shm"])
def test_history_recovers_after_wal_file_is_removed(history: SqliteHistory, file: Path, log: str) -> None:
    claim(history, "a")
    file.with_name(log).unlink()
    with pytest.raises(HistoryUnavailableError, match=log):
        claim(history, "b")
    assert claim(history, "b").done
    with SqliteHistory(file) as other:
        assert other.lookup(TRIGGER, "b") is not None


def test_pending_completion_is_recorded_in_replacement_file(history: SqliteHistory, file: Path) -> None:
    """Completing a missing entry recreates it (TR-39)."""
    token = "t"
    history.exchange([Claim(trigger=TRIGGER, id="a", token=token)])
    file.unlink()
    SqliteHistory(file).close()
    completion = Complete(trigger=TRIGGER, id="a", token=token)
    with pytest.raises(HistoryUnavailableError):
        history.exchange([completion])
    assert history.exchange([completion])[0].done
    assert history.lookup(TRIGGER, "a") is not None


def test_hard_link_is_rejected_while_file_is_open(history: SqliteHistory, file: Path) -> None:
    """SQLite names its log and lock files after the path, so two hard links would act as two separate histories."""
    claim(history, "a")
    link = file.with_name("link.db")
    os.link(file, link)
    with pytest.raises(
        StoreError, match=r"was previously opened as .*history\.db', and its latest writes are in .*: open it by that name"
    ):
        SqliteHistory(link)
    history.close()
    with SqliteHistory(link) as other:
        assert other.lookup(TRIGGER, "a") is not None


def test_symbolic_link_opens_same_history(history: SqliteHistory, file: Path) -> None:
    claim(history, "a")
    link = file.with_name("link.db")
    link.symlink_to(file)
    with SqliteHistory(link) as other:
        assert other.lookup(TRIGGER, "a") is not None
