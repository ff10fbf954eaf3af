"""Checks of claims, completions, leases, keys and expiry (TR-32 to TR-45)."""

from __future__ import annotations

import time
from functools import partial
from typing import Any

import pytest

from jmsclient.errors import HistoryUnavailableError, LeaseLostError
from jmsclient.history import Claim, Claimed, Complete, DocumentHistory, Park, Release, Renew, Reply, State
from jmsclient.history.commands import CommandBatch
from jmsclient.history.ids import stored_id
from jmsclient.testing.history_conformance.steps import TRIGGER, abandon, rule, state


def _done(replies: list[Reply]) -> list[bool]:
    return [reply.done for reply in replies]


class EntryChecks:
    """The checks of a history's entries."""

    @rule("TR-38")
    def test_command_batch_replies_in_order_for_any_entry_state(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "done", token="earlier")
        history.complete(TRIGGER, "done", token="earlier")
        history.claim(TRIGGER, "runs", token="other")
        history.claim(TRIGGER, "mine", token="t2")
        claims = CommandBatch(
            Claim(trigger=TRIGGER, id="", token="", brief=True),
            ["new", "done", "mine", "runs", "new"],
            ["t0", "t1", "t2", "t3", "t4"],
        )
        (replies,) = history.begin([claims]).replies()
        assert _done(replies) == [True, False, True, False, False]
        assert [reply.entry and reply.entry.state for reply in replies] == [
            None,
            State.COMPLETED,
            None,
            State.PROCESSING,
            State.PROCESSING,
        ]
        assert [entry and entry.token for entry in [history.lookup(TRIGGER, "new"), history.lookup(TRIGGER, "runs")]] == [
            "t0",
            "other",
        ]

    @rule("TR-38")
    def test_mixed_command_batches_run_in_order(self, history: DocumentHistory) -> None:
        claim = Claim(trigger=TRIGGER, id="", token="", brief=True)
        complete = Complete(trigger=TRIGGER, id="", token="")
        batches = [
            CommandBatch(claim, ["1", "2", "3"], ["a", "b", "c"], lasting=True),
            CommandBatch(complete, ["1", "2"], ["a", "b"], lasting=True),
            CommandBatch.of(Complete(trigger=TRIGGER, id="3", token="another")),
            CommandBatch(claim, ["2", "4"], ["d", "e"], lasting=True),
            CommandBatch(complete, ["4", "3"], ["e", "c"], lasting=True),
            CommandBatch.of(Claim(trigger="another", id="1", token="f")),
        ]
        for _ in range(2):  # the second pass repeats the commands with the same tokens
            replies = history.begin(batches).replies()
            assert [len(batch_replies) for batch_replies in replies] == [3, 2, 1, 2, 2, 1]
            assert [reply.lease_lost for reply in replies[2]] == [True]
        assert _done(replies[5]) == [True]
        assert [state(history, id_) for id_ in "1234"] == [State.COMPLETED] * 4
        assert history.begin([]).replies() == []

    @rule("TR-38")
    def test_first_claim_wins_and_second_returns_existing_entry(self, history: DocumentHistory) -> None:
        first = history.claim(TRIGGER, "1", token="a")
        assert (first.claimed, first.entry, first.attempt) == (True, None, 1)
        second = history.claim(TRIGGER, "1", token="b")
        assert not second.claimed
        assert second.entry is not None
        assert (second.entry.state, second.entry.token, second.entry.lease_alive) == (State.PROCESSING, "a", True)
        assert second.entry.fencing_token == first.fencing_token > 0

    @rule("TR-39")
    def test_repeated_claim_returns_same_result(self, history: DocumentHistory) -> None:
        first = history.claim(TRIGGER, "1", token="a")
        assert history.claim(TRIGGER, "1", token="a") == first

    @rule("TR-39")
    def test_repeating_a_takeover_claim_returns_the_abandoned_entry_again(self, history: DocumentHistory) -> None:
        abandon(history, "1")
        first = history.claim(TRIGGER, "1", token="b", take_over=True)
        again = history.claim(TRIGGER, "1", token="b", take_over=True)
        for result in (first, again):
            assert result.claimed
            assert result.entry is not None
            assert (result.entry.token, result.entry.state, result.attempt) == ("gone", State.PROCESSING, 2)
        assert again.fencing_token == first.fencing_token

    @rule("TR-39")
    def test_fencing_token_increases_with_each_owner(self, history: DocumentHistory) -> None:
        numbers = [history.claim(TRIGGER, "1", token="0", lease=0.0).fencing_token]
        numbers += [history.claim(TRIGGER, "1", token=token, lease=0.0, take_over=True).fencing_token for token in "123"]
        history.release(TRIGGER, "1", token="3")
        numbers.append(history.claim(TRIGGER, "1", token="4", take_over=True).fencing_token)
        assert numbers == sorted(set(numbers))

    @rule("TR-36", "TR-41")
    @pytest.mark.parametrize("lease", [0.0, -5.0], ids=["zero", "past"])
    def test_expired_lease_leaves_abandoned_entry(self, history: DocumentHistory, lease: float) -> None:
        history.claim(TRIGGER, "1", token="a", lease=lease)
        refused = history.claim(TRIGGER, "1", token="b")
        assert not refused.claimed
        assert refused.entry is not None
        assert refused.entry.lease_left == 0.0
        assert history.claim(TRIGGER, "1", token="c", take_over=True).claimed

    @rule("TR-41")
    def test_claim_without_a_lease_holds_until_the_history_ttl_expires(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a", lease=None, history_ttl=500.0)
        refused = history.claim(TRIGGER, "1", token="b", take_over=True)
        assert not refused.claimed
        assert refused.entry is not None
        assert 490.0 < refused.entry.lease_left <= 500.0

    @rule("TR-41")
    def test_lookup_reports_remaining_lease_time(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a", lease=60.0)
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert 55.0 < entry.lease_left <= 60.0

    @rule("TR-46")
    def test_planned_retry_is_claimed_with_the_next_attempt(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        history.release(TRIGGER, "1", token="a", to=State.RETRYING, reason="handler")
        second = history.claim(TRIGGER, "1", token="b")
        assert second.claimed
        assert second.attempt == 2
        assert second.entry is not None
        assert (second.entry.state, second.entry.reason) == (State.RETRYING, "handler")

    @rule("TR-57")
    def test_retrying_entry_with_a_live_lease_can_be_claimed_only_by_its_owner(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        history.release(TRIGGER, "1", token="a", to=State.RETRYING, lease=60.0)
        other = history.claim(TRIGGER, "1", token="b")
        assert not other.claimed
        assert other.entry is not None
        assert other.entry.lease_alive
        mine = history.claim(TRIGGER, "1", token="a")
        assert (mine.claimed, mine.attempt) == (True, 2)

    @rule("TR-47")
    def test_claim_with_different_body_hash_is_refused(self, history: DocumentHistory) -> None:
        def claim(token: str, body_hash: bytes | None) -> bool:
            command = Claim(trigger=TRIGGER, id="1", token=token, lease=0.0, take_over=True, body_hash=body_hash)
            return history.exchange([command])[0].done

        assert claim("a", b"\x00\xff1")
        assert not claim("b", b"\x00\xff2")
        assert claim("c", None)
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.body_hash == b"\x00\xff1"

    @rule("TR-47")
    def test_each_claim_of_a_batch_has_its_own_body_hash(self, history: DocumentHistory) -> None:
        claim = Claim(trigger=TRIGGER, id="", token="", brief=True)
        tea = b"\0" * 32
        milk = b"\xff" * 32
        begin = history.begin if history.reads_body_hashes else partial(DocumentHistory.begin, history)
        begin(
            [
                CommandBatch(claim, ["1", "2"], ["a", "b"], lasting=True, body_hashes=[tea, milk]),
                CommandBatch(claim, ["3"], ["c"], lasting=True),
                CommandBatch(Complete(trigger=TRIGGER, id="", token=""), ["1", "2", "3"], ["a", "b", "c"]),
            ]
        ).replies()
        entries = [history.lookup(TRIGGER, id_) for id_ in "123"]
        assert [entry and entry.body_hash for entry in entries] == [tea, milk, None]
        again = CommandBatch(claim, ["1", "2", "3"], ["d", "e", "f"], lasting=True, body_hashes=[tea, tea, tea])
        (replies,) = begin([again]).replies()
        assert _done(replies) == [False] * 3
        assert replies[1].entry is not None
        assert replies[1].entry.body_hash == milk

    @rule("TR-47")
    def test_parked_entry_keeps_body_hash_and_refuses_another(self, history: DocumentHistory) -> None:
        def park(token: str, body_hash: bytes | None) -> bool:
            return history.exchange([Park(trigger=TRIGGER, id="1", token=token, envelope=b"x", body_hash=body_hash)])[0].done

        assert [park("a", b"1"), park("b", b"2"), park("c", b"1"), park("d", None)] == [True, False, True, True]

    def test_claim_records_its_owner(self, history: DocumentHistory) -> None:
        history.exchange([Claim(trigger=TRIGGER, id="1", token="a", owner="host é/7")])
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.owner == "host é/7"

    @rule("TR-39")
    def test_owner_can_complete_after_lease_expires(self, history: DocumentHistory) -> None:
        abandon(history, "1", token="a")
        history.complete(TRIGGER, "1", token="a", outcome="done")
        history.complete(TRIGGER, "1", token="a", outcome="ignored: a repeat")
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.state, entry.outcome, entry.lease_left) == (State.COMPLETED, "done", 0.0)

    @rule("TR-39")
    def test_complete_with_wrong_token_raises_lease_lost(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        with pytest.raises(LeaseLostError, match="another owner"):
            history.complete(TRIGGER, "1", token="b")
        assert state(history, "1") is State.PROCESSING

    @rule("TR-39")
    def test_complete_recreates_missing_entry(self, history: DocumentHistory) -> None:
        history.complete(TRIGGER, "1", token="a")
        assert state(history, "1") is State.COMPLETED

    @rule("TR-37")
    def test_completed_entry_cannot_be_claimed_released_renewed_or_parked(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        history.complete(TRIGGER, "1", token="a")
        key: dict[str, Any] = {"trigger": TRIGGER, "id": "1"}
        replies = history.exchange(
            [
                Claim(**key, token="b", take_over=True),
                Claim(**key, token="a", take_over=True),
                Release(**key, token="a"),
                Release(**key, token="a", to=State.RETRYING),
                Renew(**key, token="a"),
                Park(**key, token="a", envelope=b"x", reason="late"),
                Park(**key, token="c", envelope=b"x", reason="late"),
            ]
        )
        assert [reply.done for reply in replies] == [False] * 7
        assert state(history, "1") is State.COMPLETED
        assert history.in_doubt() == []

    @rule("TR-45")
    def test_release_before_run_removes_entry_and_is_idempotent(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        history.release(TRIGGER, "1", token="a")
        history.release(TRIGGER, "1", token="a")
        assert state(history, "1") is None
        assert history.statistics() == {}

    @rule("TR-46")
    def test_release_before_run_restores_planned_retry(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        history.release(TRIGGER, "1", token="a", to=State.RETRYING)
        history.claim(TRIGGER, "1", token="b")
        history.release(TRIGGER, "1", token="b")
        history.release(TRIGGER, "1", token="b")  # a retry after a lost reply
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.state, entry.attempt) == (State.RETRYING, 1)
        assert history.claim(TRIGGER, "1", token="c").attempt == 2

    @rule("TR-37")
    def test_releasing_a_takeover_claim_restores_the_abandoned_entry_and_its_owner(self, history: DocumentHistory) -> None:
        abandon(history, "1", token="a")
        assert history.claim(TRIGGER, "1", token="b", take_over=True).claimed
        history.release(TRIGGER, "1", token="b")
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.state, entry.token, entry.attempt, entry.lease_left) == (State.PROCESSING, "a", 1, 0.0)
        history.complete(TRIGGER, "1", token="a")
        assert state(history, "1") is State.COMPLETED

    @rule("TR-39")
    def test_release_with_wrong_token_raises_lease_lost(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        with pytest.raises(LeaseLostError):
            history.release(TRIGGER, "1", token="b")

    @rule("TR-45")
    def test_failed_state_is_kept_until_completion(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        history.release(TRIGGER, "1", token="a", to=State.FAILED, reason="handler")
        result = history.claim(TRIGGER, "1", token="b", take_over=True)
        assert not result.claimed
        assert result.entry is not None
        assert (result.entry.state, result.entry.token, result.entry.reason) == (State.FAILED, "a", "handler")
        history.complete(TRIGGER, "1", token=result.entry.token, outcome="failed")
        assert state(history, "1") is State.COMPLETED

    def test_release_without_reason_clears_previous_reason(self, history: DocumentHistory) -> None:
        history.release(TRIGGER, "1", token="a", to=State.RETRYING, reason="first")
        history.release(TRIGGER, "1", token="a", to=State.FAILED)
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.state, entry.reason) == (State.FAILED, None)

    def test_release_to_processing_only_records_the_reason(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        history.release(TRIGGER, "1", token="a", to=State.PROCESSING, reason="unconfirmed")
        second = history.claim(TRIGGER, "1", token="b")
        assert second.entry is not None
        assert (second.claimed, second.entry.state, second.entry.reason) == (False, State.PROCESSING, "unconfirmed")

    def test_release_to_invalid_state_raises_value_error(self, history: DocumentHistory) -> None:
        with pytest.raises(ValueError, match=r"RETRYING or State\.FAILED"):
            history.release(TRIGGER, "1", token="a", to=State.COMPLETED)

    @rule("TR-39", "TR-40")
    def test_renew_extends_lease_and_recreates_missing_entry(self, history: DocumentHistory) -> None:
        abandon(history, "1", token="a")
        history.renew(TRIGGER, "1", token="a", lease=60.0)
        history.renew(TRIGGER, "2", token="a", lease=60.0)
        for entry in history.lookup_many(TRIGGER, [("1", "JMSMessageID"), ("2", "JMSMessageID")]):
            assert entry is not None
            assert (entry.state, entry.token, entry.lease_left > 50) == (State.PROCESSING, "a", True)
        with pytest.raises(LeaseLostError):
            history.renew(TRIGGER, "1", token="b")

    @rule("TR-32", "TR-33")
    def test_entry_key_consists_of_trigger_source_and_id(self, history: DocumentHistory) -> None:
        keys = [("a", "JMSMessageID", "x"), ("b", "JMSMessageID", "x"), ("a", "uuid", "x"), ("a", "uuid", "X"), ("a:uuid", "", "x")]
        assert all(history.claim(trigger, id_, source=source).claimed for trigger, source, id_ in keys)
        assert not any(history.claim(trigger, id_, source=source).claimed for trigger, source, id_ in keys)

    @rule("TR-32")
    @pytest.mark.parametrize("odd", ["é" * 150, "sha256:0", "a\x00b", "\ud800", "{}:*?[x]", "'; --", " "])
    def test_ids_with_special_characters_are_supported(self, history: DocumentHistory, odd: str) -> None:
        assert history.claim(TRIGGER, odd, token="a").claimed
        assert not history.claim(TRIGGER, odd, token="b").claimed
        history.complete(TRIGGER, odd, token="a")
        assert history.lookup(TRIGGER, odd) is not None
        history.park(TRIGGER, odd + "!", token="a", envelope=b"x", reason="r")
        assert [parked.id for parked in history.in_doubt()] == [stored_id(odd + "!")]

    @rule("TR-44")
    def test_expired_entry_is_absent_and_id_is_new_again(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a", lease=0.01, history_ttl=0.05)
        history.complete(TRIGGER, "2", token="a", history_ttl=0.05)
        time.sleep(0.15)
        assert (state(history, "1"), state(history, "2")) == (None, None)
        assert history.statistics() == {}
        assert history.claim(TRIGGER, "1", token="b").entry is None

    @rule("TR-42")
    def test_running_entry_outlives_history_ttl_until_it_is_completed(self, history: DocumentHistory) -> None:
        def claim(id_: str, token: str) -> Claim:
            return Claim(trigger=TRIGGER, id=id_, token=token, lease=0.0, take_over=True, history_ttl=0.05, running_ttl=600.0)

        for id_, token in [("first", "a"), ("repeated", "a"), ("repeated", "a"), ("taken", "a"), ("taken", "b"), ("done", "a")]:
            assert history.exchange([claim(id_, token)])[0].done
        history.complete(TRIGGER, "done", token="a", history_ttl=0.05)
        time.sleep(0.15)
        assert [state(history, id_) for id_ in ("first", "repeated", "taken", "done")] == [State.PROCESSING] * 3 + [None]

    @rule("TR-42")
    def test_each_write_restarts_history_ttl(self, history: DocumentHistory) -> None:
        for attempt in range(20):
            first, second = f"{attempt}-1", f"{attempt}-2"
            started = time.monotonic()
            history.claim(TRIGGER, first, token="a", history_ttl=0.2)
            history.renew(TRIGGER, first, token="a", history_ttl=600.0)
            history.claim(TRIGGER, second, token="a", history_ttl=0.2)
            history.complete(TRIGGER, second, token="a", history_ttl=600.0)
            if time.monotonic() - started < 0.2:  # otherwise an entry may have expired before its second write
                break
        time.sleep(0.3)
        assert (state(history, first), state(history, second)) == (State.PROCESSING, State.COMPLETED)

    def test_commands_of_a_group_are_applied_and_answered_in_order(self, history: DocumentHistory) -> None:
        key: dict[str, Any] = {"trigger": TRIGGER, "id": "1"}
        replies = history.exchange(
            [
                Claim(**key, token="a"),
                Claim(trigger="other", id="1", token="x"),
                Complete(**key, token="a"),
                Claim(**key, token="b"),
                Claim(trigger=TRIGGER, id="2", token="b"),
            ]
        )
        assert [reply.done for reply in replies] == [True, True, True, False, True]
        assert replies[3].entry is not None
        assert replies[3].entry.state is State.COMPLETED
        assert history.exchange([]) == []

    def test_lookup_many_preserves_order_and_changes_nothing(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1", token="a")
        ids = [("2", "JMSMessageID"), ("1", "JMSMessageID"), ("1", "uuid")]
        entries = history.lookup_many(TRIGGER, iter(ids))
        assert [entry is not None for entry in entries] == [False, True, False]
        assert history.lookup_many(TRIGGER, []) == []
        assert history.statistics() == {"processing": 1}

    def test_statistics_count_entries_by_state(self, history: DocumentHistory) -> None:
        for number in range(3):
            history.claim(TRIGGER, f"p{number}")
        history.complete(TRIGGER, "c", token="a")
        history.park("another", "d", token="a", envelope=b"x", reason="r")
        assert history.statistics() == {"processing": 3, "completed": 1, "in_doubt": 1}

    def test_closed_history_raises_and_close_is_idempotent(self, history: DocumentHistory) -> None:
        history.claim(TRIGGER, "1")
        history.close()
        history.close()
        for call in (
            lambda: history.claim(TRIGGER, "2"),
            lambda: history.lookup(TRIGGER, "1"),
            history.in_doubt,
            history.statistics,
        ):
            with pytest.raises(HistoryUnavailableError, match="closed"):
                call()

    def test_claim_result_compares_by_value(self, history: DocumentHistory) -> None:
        claimed = history.claim(TRIGGER, "1", token="a")
        assert claimed == Claimed(claimed=True, entry=None, token="a", fencing_token=claimed.fencing_token, attempt=1)

    @pytest.mark.parametrize("known", ["other", "a", "c"])
    def test_group_of_claims_succeeds_only_once_for_each_new_id(self, history: DocumentHistory, known: str) -> None:
        history.claim("orders", known)
        ids = list("abcdbe")
        group = CommandBatch(Claim(trigger="orders", id="", token=""), ids, [f"token-{number}" for number in range(len(ids))])
        (replies,) = history.begin([group]).replies()
        assert [id_ for id_, reply in zip(ids, replies, strict=True) if reply.done] == [id_ for id_ in "abcde" if id_ != known]

    @rule("TR-32", "TR-33")
    def test_names_that_differ_only_in_case_accents_or_spaces_are_different(self, history: DocumentHistory) -> None:
        names = ["a", "A", "\u00e1", "a\u0301", "a ", "a  ", " a", "\u00df", "ss", "s", "\U0001f600", "\U0001f601", "?"]
        keys = [(TRIGGER, name) for name in names] + [(name, "1") for name in names]
        claims = [Claim(trigger=trigger, id=id_, token=str(number)) for number, (trigger, id_) in enumerate(keys)]
        assert all(_done(history.exchange(claims)))
        entries = [history.lookup(trigger, id_) for trigger, id_ in keys]
        assert [entry and entry.token for entry in entries] == [claim.token for claim in claims]
        for token in ("T", "t "):
            history.claim(TRIGGER, token, token="t")
            with pytest.raises(LeaseLostError):
                history.complete(TRIGGER, token, token=token)
