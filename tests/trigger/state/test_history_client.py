"""Tests that `HistoryClient` pipelines commands and never treats an unanswered command as recorded (TR-38, TR-39, TR-50)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast

import pytest

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Claim, Complete, Release
from jmsclient.history.contract import DocumentHistory, Sent
from jmsclient.history.entries import Command, CommandBatch, Reply
from jmsclient.testing import ManualClock
from jmsclient.trigger.state.history_client import MAX_CALLS_IN_FLIGHT, MAX_GROUP_SIZE, MIN_GROUP_SIZE, HistoryClient
from jmsclient.trigger.state.work_item import WorkItem


class Store(DocumentHistory):
    """A fake history that records the groups it receives and the groups whose replies are read.

    Reading the reply raises for the group numbers in `unavailable_groups`.
    """

    sends_ahead = True
    exchange = in_doubt = lookup_many = purge_expired = statistics = close = None  # type: ignore[assignment]  # never called

    def __init__(self) -> None:
        self.sent: list[list[Command]] = []
        self.sizes: list[int] = []
        self.asked: list[int] = []
        self.abandoned: list[int] = []
        self.silent: set[int] = set()

    def begin(self, asked: Sequence[CommandBatch]) -> Sent:
        number = len(self.sent)
        self.sent.append([command for batch in asked for command in batch.commands()])
        self.sizes += [len(batch) for batch in asked]

        def replies() -> list[list[Reply]]:
            self.asked.append(number)
            if number in self.silent:
                raise HistoryUnavailableError("does not answer")
            return [[Reply(done=True, token=token) for token in batch.tokens] for batch in asked]

        return Sent(replies, lambda: self.abandoned.append(number))


Store.__abstractmethods__ = frozenset()  # type: ignore[attr-defined]


class Asker:
    """Adds claims to a `HistoryClient` and records which claims got a reply."""

    def __init__(self, client: HistoryClient) -> None:
        self.client = client
        self.told: list[str] = []
        self.untold: list[str] = []

    def add(self, number: int, *, first: int = 0) -> list[str]:
        tokens = [str(index) for index in range(first, first + number)]
        for token in tokens:
            work = WorkItem(cast(Any, None), cast(Any, None), token, "uuid", token)
            self.client.add(Claim(trigger="t", id=token, token=token), work, self._answered, self._unanswered)
        return tokens

    def _answered(self, work: WorkItem, reply: Reply) -> None:
        assert reply.token == work.token
        self.told.append(work.token)

    def _unanswered(self, work: WorkItem) -> None:
        self.untold.append(work.token)


@pytest.fixture
def store() -> Store:
    return Store()


@pytest.fixture
def asker(store: Store) -> Asker:
    return Asker(HistoryClient(store, ManualClock()))


@pytest.mark.rule("TR-38")
def test_few_commands_are_sent_in_one_call_at_exchange(store: Store, asker: Asker) -> None:
    tokens = asker.add(MIN_GROUP_SIZE - 1)
    assert store.sent == []
    asker.client.exchange()
    assert len(store.sent) == 1
    assert asker.told == tokens


def test_many_commands_are_pipelined_in_growing_groups(store: Store, asker: Asker) -> None:
    tokens = asker.add(40 * MIN_GROUP_SIZE)
    sizes = [len(group) for group in store.sent]
    assert sizes == [MIN_GROUP_SIZE, 2 * MIN_GROUP_SIZE, *[MAX_GROUP_SIZE] * (MAX_CALLS_IN_FLIGHT - 2)]
    assert store.asked == []
    assert len(asker.client) == 40 * MIN_GROUP_SIZE - sum(sizes) + MAX_CALLS_IN_FLIGHT  # each group in flight counts as one
    asker.client.exchange()
    assert [len(group) for group in store.sent] == [*sizes, 40 * MIN_GROUP_SIZE - sum(sizes)]
    assert asker.told == tokens
    assert store.asked == list(range(MAX_CALLS_IN_FLIGHT + 1))
    assert len(asker.client) == 0


def test_store_without_pipelining_gets_one_call(store: Store) -> None:
    store.sends_ahead = False
    asker = Asker(HistoryClient(store, ManualClock()))
    asker.add(10 * MIN_GROUP_SIZE)
    asker.client.exchange()
    assert len(store.sent) == 1


@pytest.mark.rule("TR-50")
@pytest.mark.parametrize("silent", [0, 1, 2])
def test_failed_group_leaves_later_groups_unconfirmed(store: Store, asker: Asker, silent: int) -> None:
    store.silent = {silent}
    tokens = asker.add(5 * MIN_GROUP_SIZE)  # two pipelined groups and a remainder
    with pytest.raises(HistoryUnavailableError):
        asker.client.exchange()
    answered = sum(len(group) for group in store.sent[:silent])
    assert asker.told == tokens[:answered]
    assert asker.untold == tokens[answered:]
    assert store.asked == list(range(silent + 1)), "a time-out is waited for once, not once a group"
    assert store.abandoned == list(range(silent + 1, len(store.sent))), "no answer is left on a connection"
    store.silent = set()
    asker.client.exchange()
    again = store.sent[-1]
    assert [type(command) for command in again] == [Release] * len(asker.untold)
    assert [command.token for command in again] == asker.untold
    assert asker.told == tokens[:answered]  # the releases have no callbacks


@pytest.mark.rule("TR-49")
def test_commands_are_not_pipelined_during_outage(store: Store, asker: Asker) -> None:
    store.silent = {0, 1}
    asker.add(1)
    with pytest.raises(HistoryUnavailableError):
        asker.client.exchange()
    asker.add(4 * MIN_GROUP_SIZE, first=1)
    assert len(store.sent) == 1
    with pytest.raises(HistoryUnavailableError):
        asker.client.exchange()
    assert len(store.sent) == 2
    asker.client.exchange()
    asker.add(MIN_GROUP_SIZE, first=1000)
    assert len(store.sent) == 4


@pytest.mark.rule("TR-50")
@pytest.mark.parametrize("number", [1, 20, MIN_GROUP_SIZE, 3 * MAX_GROUP_SIZE])
def test_backlog_of_deferred_writes_produces_no_empty_group(store: Store, number: int) -> None:
    """This happens after an outage, when many handlers that ran without the history finish together."""
    client = HistoryClient(store, ManualClock())
    for index in range(MIN_GROUP_SIZE + 36):
        client.write_later(Complete(trigger="t", id=f"n{index}", token=f"n{index}"), work_of(f"n{index}"))
    works = [work_of(str(index)) for index in range(number)]
    told: list[str] = []

    def answered(some: Sequence[WorkItem], replies: Sequence[Reply]) -> None:
        assert [work.token for work in some] == [reply.token for reply in replies] != []
        told.extend(work.token for work in some)

    tokens = [work.token for work in works]
    client.add_all(CommandBatch(Claim(trigger="t", id="0", token="0"), list(tokens), list(tokens)), works, answered)
    client.exchange()
    assert told == tokens
    assert [command.token for group in store.sent for command in group] == [
        f"n{index}" for index in range(MIN_GROUP_SIZE + 36)
    ] + tokens
    assert all(store.sizes), "an empty group is no group"


@pytest.mark.rule("TR-50")
@pytest.mark.parametrize("silent", [0, 1])
def test_split_claim_batch_reports_replies_and_releases_the_rest(store: Store, silent: int) -> None:
    store.silent = {silent}
    client = HistoryClient(store, ManualClock())
    works = [work_of(str(index)) for index in range(MIN_GROUP_SIZE + 20)]
    tokens = [work.token for work in works]
    told: list[str] = []
    untold: list[str] = []
    client.add_all(
        CommandBatch(Claim(trigger="t", id="0", token="0"), list(tokens), list(tokens), lasting=True),
        works,
        lambda some, replies: told.extend(work.token for work in some),
        lambda work: untold.append(work.token),
    )
    with pytest.raises(HistoryUnavailableError):
        client.exchange()
    assert told == tokens[: MIN_GROUP_SIZE * silent]
    assert untold == tokens[MIN_GROUP_SIZE * silent :]
    store.silent = set()
    client.exchange()
    assert [command.token for command in store.sent[-1]] == untold
    assert {type(command) for command in store.sent[-1]} == {Release}


@pytest.mark.rule("TR-50")
def test_split_completions_are_each_reported_once_or_forgotten(store: Store) -> None:
    store.silent = {1}
    client = HistoryClient(store, ManualClock())
    works = [work_of(str(index)) for index in range(MIN_GROUP_SIZE + 20)]
    tokens = [work.token for work in works]
    told: list[str] = []
    asked = CommandBatch(Complete(trigger="t", id="0", token="0"), list(tokens), list(tokens), lasting=True)
    client.add_all(asked, works, lambda some, replies: told.extend(work.token for work in some))
    with pytest.raises(HistoryUnavailableError):
        client.exchange()
    given_up = tokens[MIN_GROUP_SIZE + 5]
    assert not client.forget(tokens[0]), "it was answered"
    assert client.forget(given_up)
    assert not client.forget(given_up)
    assert len(client) == 19
    client.exchange()
    assert told == [token for token in tokens if token != given_up]
    assert client.awaits_reply is False


def work_of(token: str) -> WorkItem:
    return WorkItem(cast(Any, None), cast(Any, None), token, "uuid", token)
