"""Checks of an operator's decisions about parked messages (TR-34)."""

from __future__ import annotations

import threading
import time
from contextlib import suppress

import pytest

from jmsclient.errors import ConfigurationError, HistoryUnavailableError, IllegalStateError, LeaseLostError
from jmsclient.history import Claim, Complete, DocumentHistory, ParkedMessage, Reply, State
from jmsclient.history.commands import Decide, SeenState, Status
from jmsclient.history.ids import stored_id
from jmsclient.history.tokens import new_token
from jmsclient.testing.history_conformance.steps import TRIGGER, rule


def _park(history: DocumentHistory, id: str = "1", *, source: str = "JMSMessageID", token: str = "owner") -> None:  # noqa: A002
    """Park a message as if its worker had died in the handler."""
    assert history.claim(TRIGGER, id, token=token, source=source, lease=0.0).claimed
    history.park(TRIGGER, id, token="parker", source=source, envelope=b"\x00whole", reason="abandoned", delivery_count=2)


def _claim_decided(history: DocumentHistory, token: str, *, lease: float = 60.0, history_ttl: float = 86400.0) -> Reply:
    """Claim the decided message, as a worker does."""
    command = Claim(trigger=TRIGGER, id="1", token=token, lease=lease, history_ttl=history_ttl, decided=True)
    return history.exchange([command])[0]


def _ids(parked: list[ParkedMessage]) -> list[str]:
    return [parked_message.id for parked_message in parked]


class DecisionChecks:
    """The checks of decisions about parked messages."""

    @rule("TR-34")
    def test_decision_is_stored_with_author_and_time(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert history.in_doubt(TRIGGER) == []
        (parked,) = history.decided(TRIGGER)
        assert (parked.decision, parked.decided_by, parked.envelope, parked.reason) == ("new", "ada", b"\x00whole", "abandoned")
        assert 0 <= parked.decided < 10
        fetched = history.get(TRIGGER, "1")
        assert fetched is not None
        assert (fetched.id, fetched.decided_by) == ("1", "ada")
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.state, entry.decision, entry.decided_by) == (State.IN_DOUBT, "new", "ada")

    @rule("TR-34")
    def test_message_decided_new_is_claimed_once_and_then_completed(self, history: DocumentHistory) -> None:
        _park(history)
        assert not _claim_decided(history, "w").done  # there is no decision yet
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert not history.claim(TRIGGER, "1", token="a copy from the provider").claimed
        reply = _claim_decided(history, "w")
        assert (reply.done, reply.attempt) == (True, 2)
        assert not _claim_decided(history, "other").done
        assert _claim_decided(history, "w").done  # a retry after a lost reply
        assert (history.in_doubt(TRIGGER), history.decided(TRIGGER)) == ([], [])  # not listed while a worker holds the claim
        history.complete(TRIGGER, "1", token="w")
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.state, entry.decided_by) == (State.COMPLETED, "ada")
        assert (history.in_doubt(TRIGGER), history.decided(TRIGGER)) == ([], [])

    @rule("TR-34")
    def test_only_one_of_fifty_threads_claims_decided_message(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        won: list[str] = []
        start = threading.Barrier(50)

        def race(token: str) -> None:
            start.wait()
            for _ in range(10):
                with suppress(HistoryUnavailableError):  # a busy store may time out, and repeating a claim is safe
                    if _claim_decided(history, token).done:
                        won.append(token)
                    return

        threads = [threading.Thread(target=race, args=(str(number),)) for number in range(50)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(won) == 1

    @rule("TR-34")
    def test_worker_crash_returns_decided_message_to_in_doubt(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert _claim_decided(history, "dead", lease=0.05, history_ttl=0.1).done
        time.sleep(0.2)  # lets the lease and history_ttl expire
        assert _ids(history.in_doubt(TRIGGER)) == ["1"]
        assert _ids(history.decided(TRIGGER)) == ["1"]  # still listed, so that a worker parks it again or calls its resolver
        history.decide(TRIGGER, "1", Status.DUPLICATE, "bob")
        (parked,) = history.decided(TRIGGER)
        assert (parked.decision, parked.decided_by, parked.envelope) == ("duplicate", "bob", b"\x00whole")

    @rule("TR-34")
    def test_decision_applies_only_to_the_state_that_its_author_has_seen(self, history: DocumentHistory) -> None:
        def decide(decision: str, by: str, seen: SeenState) -> bool:
            return history.exchange([Decide(trigger=TRIGGER, id="1", token="", decision=decision, by=by, seen=seen)])[0].done

        _park(history)
        assert not decide("new", "ada", SeenState(2, None, None))
        assert decide("duplicate", "ada", SeenState(1, None, None))
        for stale in (SeenState(1, None, None), SeenState(1, "new", "ada"), SeenState(1, "duplicate", "bob")):
            assert not decide("new", "bob", stale)
        assert decide("new", "bob", SeenState(1, "duplicate", "ada"))
        assert _claim_decided(history, "dead", lease=0.0).done
        assert not decide("duplicate", "ada", SeenState(1, "new", "bob"))
        assert decide("duplicate", "ada", SeenState(2, "new", "bob"))  # the run is abandoned

    @rule("TR-88")
    def test_conditional_decision_applies_only_to_an_undecided_message_of_that_attempt(self, history: DocumentHistory) -> None:
        def decide(attempt: int) -> bool:
            return history.exchange([Decide(trigger=TRIGGER, id="1", token="", by="worker", attempt=attempt)])[0].done

        assert not decide(1)
        _park(history)
        assert [decide(2), decide(1), decide(1)] == [False, True, False]
        assert _claim_decided(history, "dead", lease=0.0).done
        assert not decide(2)  # the run is abandoned
        history.decide(TRIGGER, "1", Status.DUPLICATE, "ada")
        assert not decide(2)
        assert [(parked.decision, parked.decided_by) for parked in history.decided(TRIGGER)] == [("duplicate", "ada")]

    @rule("TR-88")
    def test_follower_runs_as_its_first_attempt(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="parker")
        for _ in range(2):  # the reply may be lost
            history.park(TRIGGER, "1", token="parker", envelope=b"\x00whole", reason="behind")
        assert [parked.attempt for parked in history.in_doubt(TRIGGER)] == [0]
        assert history.exchange([Decide(trigger=TRIGGER, id="1", token="", by="worker", attempt=0)])[0].done
        assert _claim_decided(history, "w").attempt == 1

    @rule("TR-88")
    def test_several_parked_messages_are_found_together(self, history: DocumentHistory) -> None:
        for id_ in "1234":
            _park(history, id_)
        for id_ in "12":
            history.decide(TRIGGER, id_, Status.NEW, "ada")
        assert _claim_decided(history, "w").done
        ids = [("3", "uuid"), *((id_, "JMSMessageID") for id_ in "1245")]
        found = [history.with_envelope(parked) for parked in history.list_parked_among(TRIGGER, ids)]
        listed = sorted((parked.id, parked.decided_by, parked.envelope) for parked in found if parked is not None)
        assert listed == [("2", "ada", b"\x00whole"), ("4", None, b"\x00whole")]
        assert history.list_parked_among("other", ids) == []

    @rule("TR-88")
    def test_store_with_room_reports_free_bytes_or_no_limit(self, history: DocumentHistory) -> None:
        free = history.free_bytes(TRIGGER)
        assert free is None or (isinstance(free, int) and free > 0)

    @rule("TR-88")
    def test_listing_continues_with_the_newly_parked_messages(self, history: DocumentHistory) -> None:
        _park(history)
        [first] = history.list_parked_after(TRIGGER, "")
        assert not list(history.list_parked_after(TRIGGER, first.cursor))
        _park(history, "2")
        assert _ids(list(history.list_parked_after(TRIGGER, first.cursor))) == ["2"]

    @rule("TR-34")
    def test_parking_again_clears_decision(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert _claim_decided(history, "w").done
        history.park(TRIGGER, "1", token="w", envelope=b"\x00whole", reason="failed")
        (parked,) = history.in_doubt(TRIGGER)
        assert (parked.reason, parked.decision, parked.decided_by) == ("failed", None, None)
        assert history.decided(TRIGGER) == []

    @rule("TR-34")
    def test_release_before_run_keeps_decision(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert _claim_decided(history, "w").done
        history.release(TRIGGER, "1", token="w")
        assert _ids(history.decided(TRIGGER)) == ["1"]
        assert _claim_decided(history, "other").done

    @rule("TR-34")
    @pytest.mark.parametrize("state", [State.RETRYING, State.FAILED])
    def test_decided_message_that_is_retrying_or_failed_is_listed_again_when_its_lease_expires(
        self, history: DocumentHistory, state: State
    ) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert _claim_decided(history, "w").done
        history.release(TRIGGER, "1", token="w", to=state, lease=60.0, history_ttl=0.05)
        assert history.decided(TRIGGER) == []
        history.release(TRIGGER, "1", token="w", to=state, history_ttl=0.05)
        time.sleep(0.1)  # outlasts history_ttl, which does not apply to parked messages
        assert _ids(history.decided(TRIGGER)) == ["1"]
        assert _claim_decided(history, "next").done is (state is State.RETRYING)

    @rule("TR-34")
    def test_late_completion_by_previous_owner_settles_parked_message(self, history: DocumentHistory) -> None:
        _park(history)
        history.complete(TRIGGER, "1", token="owner")
        assert (history.in_doubt(TRIGGER), history.get(TRIGGER, "1")) == ([], None)
        _park(history, "2")
        history.decide(TRIGGER, "2", Status.NEW, "ada")
        history.complete(TRIGGER, "2", token="owner")  # the completion overrides a decision that has not run yet
        assert history.decided(TRIGGER) == []

    @rule("TR-34")
    def test_late_completion_is_rejected_once_decided_message_is_claimed(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.NEW, "ada")
        assert _claim_decided(history, "w").done
        with pytest.raises(LeaseLostError):
            history.complete(TRIGGER, "1", token="owner")

    @rule("TR-34")
    def test_message_decided_duplicate_is_completed_without_a_new_claim(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.DUPLICATE, "ada")
        assert not _claim_decided(history, "w").done
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        history.exchange([Complete(trigger=TRIGGER, id="1", token=entry.token, outcome="decided: duplicate")])
        assert history.decided(TRIGGER) == []
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.state, entry.outcome, entry.decided_by) == (State.COMPLETED, "decided: duplicate", "ada")

    @rule("TR-34")
    def test_later_decision_overrides_earlier_decision(self, history: DocumentHistory) -> None:
        _park(history)
        history.decide(TRIGGER, "1", Status.DUPLICATE, "ada")
        history.decide(TRIGGER, "1", "new", "bob")
        assert _claim_decided(history, "w").done

    def test_invalid_decisions_are_rejected(self, history: DocumentHistory) -> None:
        with pytest.raises(IllegalStateError, match="no message '9'"):
            history.decide(TRIGGER, "9", Status.NEW, "ada")
        history.claim(TRIGGER, "running", token="a")
        with pytest.raises(IllegalStateError):
            history.decide(TRIGGER, "running", Status.NEW, "ada")
        _park(history)
        with pytest.raises(ConfigurationError, match="IN_DOUBT"):
            history.decide(TRIGGER, "1", Status.IN_DOUBT, "ada")
        with pytest.raises(ConfigurationError, match="who"):
            history.decide(TRIGGER, "1", Status.NEW, "")

    @rule("TR-32")
    def test_same_id_from_two_sources_is_decided_separately(self, history: DocumentHistory) -> None:
        _park(history, source="uuid")
        _park(history)
        with pytest.raises(ConfigurationError, match="source="):
            history.decide(TRIGGER, "1", Status.NEW, "ada")
        history.decide(TRIGGER, "1", Status.NEW, "ada", source="uuid")
        assert [parked.source for parked in history.in_doubt(TRIGGER)] == ["JMSMessageID"]

    @rule("TR-32")
    def test_long_id_can_be_decided_by_its_original_value(self, history: DocumentHistory) -> None:
        long = "x" * 500
        history.park(TRIGGER, long, token="parker", envelope=b"", reason="abandoned")
        history.decide(TRIGGER, long, Status.NEW, "ada")
        assert history.get(TRIGGER, long) is not None

    @rule("TR-32")
    @pytest.mark.parametrize("source", [None, "uuid"])
    @pytest.mark.parametrize("id_", ["x" * 5000, "\ud800", "sha256:" + "0" * 64, "sha256:"])
    def test_hashed_id_can_be_decided_by_original_or_hash(self, history: DocumentHistory, id_: str, source: str | None) -> None:
        for form in (id_, stored_id(id_)):
            history.park(TRIGGER, id_, token=new_token(), envelope=b"x", reason="abandoned", source="uuid")
            history.decide(TRIGGER, form, Status.DUPLICATE, "ada", source=source)
            (decided,) = history.decided(TRIGGER)
            assert decided.id == stored_id(id_)
            with pytest.raises(IllegalStateError):
                history.decide(TRIGGER, id_ + "x", Status.NEW, "ada", source=source)

    def test_decided_messages_are_listed_oldest_first_up_to_limit(self, history: DocumentHistory) -> None:
        for number in range(4):
            _park(history, str(number))
        for number in (3, 0, 2):
            history.decide(TRIGGER, str(number), Status.NEW, "ada")
        assert _ids(history.decided(TRIGGER)) == ["0", "2", "3"]
        assert _ids(history.decided(limit=2)) == ["0", "2"]
        assert history.decided("another") == []
