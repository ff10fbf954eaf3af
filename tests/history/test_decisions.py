"""Tests operator decisions about parked messages, on every kind of history (TR-34)."""

from __future__ import annotations

import sqlite3
import threading
import time
from pathlib import Path

import pytest

from jmsclient import Status
from jmsclient.errors import ConfigurationError, IllegalStateError, LeaseLostError
from jmsclient.history import Claim, Complete, DocumentHistory, ParkedMessage, Reply, State, open_history
from jmsclient.history.contract import new_token, stored_id

T = "orders"


def park(history: DocumentHistory, id: str = "1", *, source: str = "JMSMessageID", token: str = "owner") -> None:  # noqa: A002
    """Park a message as if its worker had died in the handler."""
    assert history.claim(T, id, token=token, source=source, lease=0.0).claimed
    history.park(T, id, token="parker", source=source, envelope=b"\x00whole", reason="abandoned", delivery_count=2)


def carry_out(history: DocumentHistory, token: str, *, lease: float = 60.0, history_ttl: float = 86400.0) -> Reply:
    """Claim the decided message, as a worker does."""
    command = Claim(trigger=T, id="1", token=token, lease=lease, history_ttl=history_ttl, decided=True)
    return history.exchange([command])[0]


def ids(parked: list[ParkedMessage]) -> list[str]:
    return [one.id for one in parked]


@pytest.mark.rule("TR-34")
def test_decision_is_stored_with_author_and_time(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.NEW, "ada")
    assert history.in_doubt(T) == []
    (one,) = history.decided(T)
    assert (one.decision, one.decided_by, one.envelope, one.reason) == ("new", "ada", b"\x00whole", "abandoned")
    assert 0 <= one.decided < 10
    got = history.get(T, "1")
    assert got is not None
    assert (got.id, got.decided_by) == ("1", "ada")
    entry = history.lookup(T, "1")
    assert entry is not None
    assert (entry.state, entry.decision, entry.decided_by) == (State.IN_DOUBT, "new", "ada")


@pytest.mark.rule("TR-34")
def test_message_decided_new_is_claimed_once_and_then_completed(history: DocumentHistory) -> None:
    park(history)
    assert not carry_out(history, "w").done  # there is no decision yet
    history.decide(T, "1", Status.NEW, "ada")
    assert not history.claim(T, "1", token="a copy from the provider").claimed
    reply = carry_out(history, "w")
    assert (reply.done, reply.attempt) == (True, 2)
    assert not carry_out(history, "other").done
    assert carry_out(history, "w").done  # a retry after a lost reply
    assert (history.in_doubt(T), history.decided(T)) == ([], [])  # not listed while a worker holds the claim
    history.complete(T, "1", token="w")
    entry = history.lookup(T, "1")
    assert entry is not None
    assert (entry.state, entry.decided_by) == (State.COMPLETED, "ada")
    assert (history.in_doubt(T), history.decided(T)) == ([], [])


@pytest.mark.rule("TR-34")
def test_only_one_of_fifty_threads_claims_decided_message(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.NEW, "ada")
    won: list[str] = []
    start = threading.Barrier(50)

    def race(token: str) -> None:
        start.wait()
        if carry_out(history, token).done:
            won.append(token)

    threads = [threading.Thread(target=race, args=(str(number),)) for number in range(50)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(won) == 1


@pytest.mark.rule("TR-34")
def test_worker_crash_returns_decided_message_to_in_doubt(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.NEW, "ada")
    assert carry_out(history, "dead", lease=0.05, history_ttl=0.1).done
    time.sleep(0.2)  # lets the lease and history_ttl expire
    assert ids(history.in_doubt(T)) == ["1"]
    assert ids(history.decided(T)) == ["1"]  # still listed, so that a worker parks it again or calls its resolver
    history.decide(T, "1", Status.DUPLICATE, "bob")
    (one,) = history.decided(T)
    assert (one.decision, one.decided_by, one.envelope) == ("duplicate", "bob", b"\x00whole")


@pytest.mark.rule("TR-34")
def test_parking_again_clears_decision(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.NEW, "ada")
    assert carry_out(history, "w").done
    history.park(T, "1", token="w", envelope=b"\x00whole", reason="failed")
    (one,) = history.in_doubt(T)
    assert (one.reason, one.decision, one.decided_by) == ("failed", None, None)
    assert history.decided(T) == []


@pytest.mark.rule("TR-34")
def test_release_before_run_keeps_decision(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.NEW, "ada")
    assert carry_out(history, "w").done
    history.release(T, "1", token="w")
    assert ids(history.decided(T)) == ["1"]
    assert carry_out(history, "other").done


@pytest.mark.rule("TR-34")
@pytest.mark.parametrize("state", [State.RETRYING, State.FAILED])
def test_retrying_or_failed_decided_message_is_listed_after_lease(history: DocumentHistory, state: State) -> None:
    park(history)
    history.decide(T, "1", Status.NEW, "ada")
    assert carry_out(history, "w").done
    history.release(T, "1", token="w", to=state, lease=60.0, history_ttl=0.05)
    assert history.decided(T) == []
    history.release(T, "1", token="w", to=state, history_ttl=0.05)
    time.sleep(0.1)  # outlasts history_ttl, which does not apply to parked messages
    assert ids(history.decided(T)) == ["1"]
    assert carry_out(history, "next").done is (state is State.RETRYING)


@pytest.mark.rule("TR-34")
def test_late_completion_by_previous_owner_settles_parked_message(history: DocumentHistory) -> None:
    park(history)
    history.complete(T, "1", token="owner")
    assert (history.in_doubt(T), history.get(T, "1")) == ([], None)
    park(history, "2")
    history.decide(T, "2", Status.NEW, "ada")
    history.complete(T, "2", token="owner")  # the completion overrides a decision that has not run yet
    assert history.decided(T) == []


@pytest.mark.rule("TR-34")
def test_late_completion_is_rejected_once_decided_message_is_claimed(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.NEW, "ada")
    assert carry_out(history, "w").done
    with pytest.raises(LeaseLostError):
        history.complete(T, "1", token="owner")


@pytest.mark.rule("TR-34")
def test_message_decided_duplicate_completes_with_existing_token(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.DUPLICATE, "ada")
    assert not carry_out(history, "w").done
    entry = history.lookup(T, "1")
    assert entry is not None
    history.exchange([Complete(trigger=T, id="1", token=entry.token, outcome="decided: duplicate")])
    assert history.decided(T) == []
    entry = history.lookup(T, "1")
    assert entry is not None
    assert (entry.state, entry.outcome, entry.decided_by) == (State.COMPLETED, "decided: duplicate", "ada")


@pytest.mark.rule("TR-34")
def test_later_decision_overrides_earlier_decision(history: DocumentHistory) -> None:
    park(history)
    history.decide(T, "1", Status.DUPLICATE, "ada")
    history.decide(T, "1", "new", "bob")
    assert carry_out(history, "w").done


def test_invalid_decisions_are_rejected(history: DocumentHistory) -> None:
    with pytest.raises(IllegalStateError, match="no message '9'"):
        history.decide(T, "9", Status.NEW, "ada")
    history.claim(T, "running", token="a")
    with pytest.raises(IllegalStateError):
        history.decide(T, "running", Status.NEW, "ada")
    park(history)
    with pytest.raises(ConfigurationError, match="IN_DOUBT"):
        history.decide(T, "1", Status.IN_DOUBT, "ada")
    with pytest.raises(ConfigurationError, match="who"):
        history.decide(T, "1", Status.NEW, "")


@pytest.mark.rule("TR-32")
def test_same_id_from_two_sources_is_decided_separately(history: DocumentHistory) -> None:
    park(history, source="uuid")
    park(history)
    with pytest.raises(ConfigurationError, match="source="):
        history.decide(T, "1", Status.NEW, "ada")
    history.decide(T, "1", Status.NEW, "ada", source="uuid")
    assert [one.source for one in history.in_doubt(T)] == ["JMSMessageID"]


@pytest.mark.rule("TR-32")
def test_long_id_can_be_decided_by_its_original_value(history: DocumentHistory) -> None:
    long = "x" * 500
    history.park(T, long, token="parker", envelope=b"", reason="abandoned")
    history.decide(T, long, Status.NEW, "ada")
    assert history.get(T, long) is not None


@pytest.mark.rule("TR-32")
@pytest.mark.parametrize("source", [None, "uuid"])
@pytest.mark.parametrize("id_", ["x" * 5000, "\ud800", "sha256:" + "0" * 64, "sha256:"])
def test_hashed_id_can_be_decided_by_original_or_hash(history: DocumentHistory, id_: str, source: str | None) -> None:
    for form in (id_, stored_id(id_)):
        history.park(T, id_, token=new_token(), envelope=b"x", reason="abandoned", source="uuid")
        history.decide(T, form, Status.DUPLICATE, "ada", source=source)
        (decided,) = history.decided(T)
        assert decided.id == stored_id(id_)
        with pytest.raises(IllegalStateError):
            history.decide(T, id_ + "x", Status.NEW, "ada", source=source)


def test_decided_returns_oldest_first_up_to_limit(history: DocumentHistory) -> None:
    for number in range(4):
        park(history, str(number))
    for number in (3, 0, 2):
        history.decide(T, str(number), Status.NEW, "ada")
    assert ids(history.decided(T)) == ["0", "2", "3"]
    assert ids(history.decided(limit=2)) == ["0", "2"]
    assert history.decided("another") == []


def test_messages_parked_in_format_1_file_can_be_decided(tmp_path: Path) -> None:
    path = tmp_path / "history.db"
    with open_history(f"sqlite:{path}") as history:
        park(history)
    with sqlite3.connect(path) as connection:
        for column in ("decision", "decided_by", "decided_at"):
            connection.execute(f"ALTER TABLE entries DROP COLUMN {column}")
        connection.execute("PRAGMA user_version = 1")
    connection.close()
    with open_history(f"sqlite:{path}") as history:
        history.decide(T, "1", Status.NEW, "ada")
        assert carry_out(history, "w").done
