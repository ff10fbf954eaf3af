"""Tests that `HistoryClient` pipelines commands and never treats an unanswered command as recorded (TR-38, TR-39, TR-50)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast

import pytest

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Claim, Complete, Release
from jmsclient.history.commands import Command, CommandBatch, Reply
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.results import Sent
from jmsclient.testing import ManualClock
from jmsclient.trigger.state.history_client import MAX_CALLS_IN_FLIGHT, MAX_GROUP_SIZE, MIN_GROUP_SIZE, HistoryClient
from jmsclient.trigger.state.work_item import WorkItem


class PipelinedStore(DocumentHistory):
    """A fake history that records the groups it receives and the groups whose replies are read.

    Reading the reply raises for the group numbers in `unavailable_groups`.
    """

    sends_ahead = True
    exchange = in_doubt = lookup_many = purge_expired = statistics = close = None  # type: ignore[assignment]  # never called

    def __init__(self) -> None:
        self.sent: list[list[Command]] = []
        self.sizes: list[int] = []
        self.read_groups: list[int] = []
        self.abandoned: list[int] = []
        self.unavailable_groups: set[int] = set()

    def begin(self, batches: Sequence[CommandBatch]) -> Sent:
        number = len(self.sent)
        self.sent.append([command for batch in batches for command in batch.commands()])
        self.sizes += [len(batch) for batch in batches]

        def replies() -> list[list[Reply]]:
            self.read_groups.append(number)
            if number in self.unavailable_groups:
                raise HistoryUnavailableError("does not answer")
            return [[Reply(done=True, token=token) for token in batch.tokens] for batch in batches]

        return Sent(replies, lambda: self.abandoned.append(number))


PipelinedStore.__abstractmethods__ = frozenset()  # type: ignore[attr-defined]


class ClaimTracker:
    """Adds claims to a `HistoryClient` and records which claims got a reply."""

    def __init__(self, client: HistoryClient) -> None:
        self.client = client
        self.confirmed: list[str] = []
        self.unconfirmed: list[str] = []

    def add(self, number: int, *, first: int = 0) -> list[str]:
        tokens = [str(index) for index in range(first, first + number)]
        for token in tokens:
            work = WorkItem(cast(Any, None), cast(Any, None), token, "uuid", token)
            self.client.add(Claim(trigger="t", id=token, token=token), work, self._answered, self._unanswered)
        return tokens

    def _answered(self, work: WorkItem, reply: Reply) -> None:
        assert reply.token == work.token
        self.confirmed.append(work.token)

    def _unanswered(self, work: WorkItem) -> None:
        self.unconfirmed.append(work.token)


@pytest.fixture
def store() -> PipelinedStore:
    return PipelinedStore()


@pytest.fixture
def tracker(store: PipelinedStore) -> ClaimTracker:
    return ClaimTracker(HistoryClient(store, ManualClock()))


@pytest.mark.rule("TR-38")
def test_small_number_of_commands_is_sent_in_one_store_call(store: PipelinedStore, tracker: ClaimTracker) -> None:
    tokens = tracker.add(MIN_GROUP_SIZE - 1)
    assert store.sent == []
    tracker.client.exchange()
    assert len(store.sent) == 1
    assert tracker.confirmed == tokens


def test_many_commands_are_pipelined_in_growing_groups(store: PipelinedStore, tracker: ClaimTracker) -> None:
    tokens = tracker.add(40 * MIN_GROUP_SIZE)
    sizes = [len(group) for group in store.sent]
    assert sizes == [MIN_GROUP_SIZE, 2 * MIN_GROUP_SIZE, *[MAX_GROUP_SIZE] * (MAX_CALLS_IN_FLIGHT - 2)]
    assert store.read_groups == []
    assert len(tracker.client) == 40 * MIN_GROUP_SIZE - sum(sizes) + MAX_CALLS_IN_FLIGHT  # each group in flight counts as one
    tracker.client.exchange()
    assert [len(group) for group in store.sent] == [*sizes, 40 * MIN_GROUP_SIZE - sum(sizes)]
    assert tracker.confirmed == tokens
    assert store.read_groups == list(range(MAX_CALLS_IN_FLIGHT + 1))
    assert len(tracker.client) == 0


def test_store_without_pipelining_gets_all_commands_in_one_call(store: PipelinedStore) -> None:
    store.sends_ahead = False
    tracker = ClaimTracker(HistoryClient(store, ManualClock()))
    tracker.add(10 * MIN_GROUP_SIZE)
    tracker.client.exchange()
    assert len(store.sent) == 1


@pytest.mark.rule("TR-50")
@pytest.mark.parametrize("failing_group", [0, 1, 2])
def test_commands_sent_after_a_failed_group_are_reported_as_unconfirmed(
    store: PipelinedStore, tracker: ClaimTracker, failing_group: int
) -> None:
    store.unavailable_groups = {failing_group}
    tokens = tracker.add(5 * MIN_GROUP_SIZE)  # two pipelined groups and a remainder
    with pytest.raises(HistoryUnavailableError):
        tracker.client.exchange()
    answered = sum(len(group) for group in store.sent[:failing_group])
    assert tracker.confirmed == tokens[:answered]
    assert tracker.unconfirmed == tokens[answered:]
    assert store.read_groups == list(range(failing_group + 1)), "only the first failing group should be awaited"
    assert store.abandoned == list(range(failing_group + 1, len(store.sent))), "later groups should be abandoned"
    store.unavailable_groups = set()
    tracker.client.exchange()
    again = store.sent[-1]
    assert [type(command) for command in again] == [Release] * len(tracker.unconfirmed)
    assert [command.token for command in again] == tracker.unconfirmed
    assert tracker.confirmed == tokens[:answered]  # the releases have no callbacks


@pytest.mark.rule("TR-49")
def test_commands_are_not_pipelined_during_outage(store: PipelinedStore, tracker: ClaimTracker) -> None:
    store.unavailable_groups = {0, 1}
    tracker.add(1)
    with pytest.raises(HistoryUnavailableError):
        tracker.client.exchange()
    tracker.add(4 * MIN_GROUP_SIZE, first=1)
    assert len(store.sent) == 1
    with pytest.raises(HistoryUnavailableError):
        tracker.client.exchange()
    assert len(store.sent) == 2
    tracker.client.exchange()
    tracker.add(MIN_GROUP_SIZE, first=1000)
    assert len(store.sent) == 4


@pytest.mark.rule("TR-50")
@pytest.mark.parametrize("number", [1, 20, MIN_GROUP_SIZE, 3 * MAX_GROUP_SIZE])
def test_backlog_of_postponed_writes_is_sent_without_an_empty_command_group(store: PipelinedStore, number: int) -> None:
    """This happens after an outage, when many handlers that ran without the history finish together."""
    client = HistoryClient(store, ManualClock())
    for index in range(MIN_GROUP_SIZE + 36):
        client.write_later(Complete(trigger="t", id=f"n{index}", token=f"n{index}"), work_of(f"n{index}"))
    items = [work_of(str(index)) for index in range(number)]
    confirmed: list[str] = []

    def answered(part: Sequence[WorkItem], replies: Sequence[Reply]) -> None:
        assert [work.token for work in part] == [reply.token for reply in replies] != []
        confirmed.extend(work.token for work in part)

    tokens = [work.token for work in items]
    client.add_all(CommandBatch(Claim(trigger="t", id="0", token="0"), list(tokens), list(tokens)), items, answered)
    client.exchange()
    assert confirmed == tokens
    assert [command.token for group in store.sent for command in group] == [
        f"n{index}" for index in range(MIN_GROUP_SIZE + 36)
    ] + tokens
    assert all(store.sizes), "no group should be empty"


@pytest.mark.rule("TR-50")
@pytest.mark.parametrize("failing_group", [0, 1])
def test_partly_failed_claim_batch_reports_replies_and_releases_unconfirmed_claims(
    store: PipelinedStore, failing_group: int
) -> None:
    store.unavailable_groups = {failing_group}
    client = HistoryClient(store, ManualClock())
    items = [work_of(str(index)) for index in range(MIN_GROUP_SIZE + 20)]
    tokens = [work.token for work in items]
    confirmed: list[str] = []
    unconfirmed: list[str] = []
    client.add_all(
        CommandBatch(Claim(trigger="t", id="0", token="0"), list(tokens), list(tokens), lasting=True),
        items,
        lambda part, replies: confirmed.extend(work.token for work in part),
        lambda work: unconfirmed.append(work.token),
    )
    with pytest.raises(HistoryUnavailableError):
        client.exchange()
    assert confirmed == tokens[: MIN_GROUP_SIZE * failing_group]
    assert unconfirmed == tokens[MIN_GROUP_SIZE * failing_group :]
    store.unavailable_groups = set()
    client.exchange()
    assert [command.token for command in store.sent[-1]] == unconfirmed
    assert {type(command) for command in store.sent[-1]} == {Release}


@pytest.mark.rule("TR-50")
def test_partly_failed_completion_batch_reports_each_completion_at_most_once(store: PipelinedStore) -> None:
    store.unavailable_groups = {1}
    client = HistoryClient(store, ManualClock())
    items = [work_of(str(index)) for index in range(MIN_GROUP_SIZE + 20)]
    tokens = [work.token for work in items]
    confirmed: list[str] = []
    batches = CommandBatch(Complete(trigger="t", id="0", token="0"), list(tokens), list(tokens), lasting=True)
    client.add_all(batches, items, lambda part, replies: confirmed.extend(work.token for work in part))
    with pytest.raises(HistoryUnavailableError):
        client.exchange()
    forgotten = tokens[MIN_GROUP_SIZE + 5]
    assert not client.forget(tokens[0]), "it was answered"
    assert client.forget(forgotten)
    assert not client.forget(forgotten)
    assert len(client) == 19
    client.exchange()
    assert confirmed == [token for token in tokens if token != forgotten]
    assert client.awaits_reply is False


def work_of(token: str) -> WorkItem:
    return WorkItem(cast(Any, None), cast(Any, None), token, "uuid", token)
