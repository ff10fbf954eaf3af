"""Batches a trigger's history commands and passes each reply to its callback.

An unconfirmed command is resent with the same token, which is idempotent. A claim may instead report the failure to its caller;
it is then released once the store responds. Fields common to a trigger's commands are specified once.
A group that the store refuses is halved until the refused command is found, so that its message fails alone.

Requires the pipeline lock. Rules: TR-38, TR-39, TR-50, TR-53.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from jmsclient.clock import Clock
from jmsclient.errors import HistoryDataError, HistorySetupError, HistoryUnavailableError
from jmsclient.history.contract import DocumentHistory, Sent, new_token, stored_id
from jmsclient.history.entries import (
    Abandon,
    Claim,
    Command,
    CommandBatch,
    Complete,
    Entry,
    Join,
    Park,
    Release,
    Renew,
    Reply,
    State,
)
from jmsclient.trigger.declaration.joins import SOURCE, JoinSpec
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.work_item import WorkItem

Answer = Callable[[WorkItem, Reply], None]
Answers = Callable[[Sequence[WorkItem], Sequence[Reply]], None]
Unanswered = Callable[[WorkItem], None]
Refused = Callable[[WorkItem, Command, HistoryDataError], None]
Item = tuple[CommandBatch, Sequence[WorkItem], Answers, Unanswered | None]
"""What is asked, about whom, and who is to be told."""

LAST_WORD = 5.0
"""Seconds in which what a process wrote before it died is sure to reach the history (TR-69)."""
MOST_NOTES = 1000
FEW = 64
"""Commands that are worth a call of their own, sent while more are gathered; twice as many are the next time, up to `MANY`."""
MANY = 128
MOST_AHEAD = 8
"""Calls on their way at once, for each takes a connection."""


class HistoryClient:
    """One trigger's connection to `history`."""

    def __init__(self, history: DocumentHistory, clock: Clock) -> None:
        self._history = history
        self._clock = clock
        self._spent = 0.0
        self._waiting: list[Item] = []
        self._number = 0  # of the commands that wait
        self._sent: deque[tuple[list[Item], Sent]] = deque()
        self._enough = FEW if history.sends_ahead else math.inf
        """When this many commands wait, they are sent ahead."""

    def __len__(self) -> int:
        return self._number + len(self._sent)

    def add(self, command: Command, work: WorkItem, answer: Answer, unanswered: Unanswered | None = None) -> None:
        """Send a command about a message with the next group. `answer` is called with both and may add further commands;
        `unanswered` (of a claim) is called instead when the store did not answer."""
        self.add_all(CommandBatch.of(command), [work], lambda works, replies: answer(works[0], replies[0]), unanswered)

    def add_all(
        self, asked: CommandBatch, works: Sequence[WorkItem], answers: Answers, unanswered: Unanswered | None = None
    ) -> None:
        """Send commands about many messages. `answers` is called with as many as one call to the store is about, `unanswered`
        with each."""
        start, number = 0, len(works)
        while self._number + number - start >= self._enough:
            end = start + max(0, int(self._enough) - self._number)  # none of these, where as many notes wait already
            if end > start:
                self._wait(asked.part(start, end), works[start:end], answers, unanswered)
            self._send()
            start = end
        if start == 0:
            self._wait(asked, works, answers, unanswered)
        elif start < number:
            self._wait(asked.part(start, number), works[start:], answers, unanswered)

    def _wait(self, *item: *Item) -> None:
        self._waiting.append(item)
        self._number += len(item[1])

    def time_spent(self) -> float:
        """Seconds in the store since it was asked last."""
        spent, self._spent = self._spent, 0.0
        return spent

    @property
    def pressing(self) -> bool:
        """Somebody waits for an answer."""
        return any(answers is not _nothing_to_do for _, _, answers, _ in self._waiting)

    def note(self, command: Command, work: WorkItem) -> None:
        """Tell the store when it answers again, if not too much waits by then: nobody needs to know. Takes the place of what
        waits for the same token."""
        self.forget(command.token)
        if self._number < MOST_NOTES:
            self._wait(CommandBatch.of(command), [work], _nothing_to_do, None)

    def forget(self, token: str) -> bool:
        """Drop the command that waits for this token, for it was given up (TR-50). True if there was one."""
        before, waiting = self._number, self._waiting
        self._waiting, self._number = [], 0
        for asked, works, answers, unanswered in waiting:
            if token not in asked.tokens:
                self._wait(asked, works, answers, unanswered)
                continue
            for place, (other, work) in enumerate(zip(asked.tokens, works, strict=True)):
                if other != token:
                    self._wait(asked.part(place, place + 1), [work], answers, unanswered)
        return self._number < before

    def exchange(self, on_refused: Refused | None = None) -> None:
        """Send all that waits, and what the answers ask for in turn, until nothing does.

        `on_refused` is called instead of a command's callback if the store refuses its data. Without it, a refusal counts as an
        outage. Raises HistoryUnavailableError when all who wanted to be told of that were told, in the order asked.
        """
        while self._waiting or self._sent:
            if self._waiting:
                self._send()
            group, sent = self._sent.popleft()
            begun = self._clock.monotonic()
            try:
                try:
                    replies = sent.replies()
                except HistoryDataError as error:
                    self._refused(group, error, on_refused)
                    continue
            except HistoryUnavailableError:
                self._unanswered(group)
                self._enough = math.inf
                raise
            finally:
                self._spent += self._clock.monotonic() - begun
            for (_, works, answers, _), of_these in zip(group, replies, strict=True):
                answers(works, of_these)
            if self._history.sends_ahead and not self._sent:
                self._enough = FEW

    def _send(self) -> None:
        group, self._waiting, self._number = self._waiting, [], 0
        begun = self._clock.monotonic()
        self._sent.append((group, self._history.begin([one[0] for one in group])))
        self._spent += self._clock.monotonic() - begun
        if self._enough < math.inf:
            self._enough = min(FEW << len(self._sent), MANY) if len(self._sent) < MOST_AHEAD else math.inf

    def _refused(self, group: list[Item], error: HistoryDataError, on_refused: Refused | None) -> None:
        """Resend the halves of a refused group, or report its only command.

        Raises HistoryUnavailableError if the store fails, or refuses something that all of the trigger's messages share.
        """
        singles: list[Item] = [
            (asked.part(index, index + 1), [work], answers, unanswered)
            for asked, works, answers, unanswered in group
            for index, work in enumerate(works)
        ]
        if middle := len(singles) // 2:
            for half in (singles[middle:], singles[:middle]):
                self._sent.appendleft((half, Sent(partial(self._replies, half))))
            return
        [(asked, [work], answers, _)] = singles
        [command] = asked.commands()
        if answers is _nothing_to_do:
            return
        if on_refused is None or not _has_new_data(command):
            raise error
        try:
            self._history.lookup_many(command.trigger, [(getattr(command, "owner", None) or "probe", "probe")])
        except HistoryDataError as cause:
            raise HistorySetupError(f"{cause}; rename the trigger, worker or namespace, or use a UTF8 database") from cause
        on_refused(work, command, error)

    def _replies(self, group: list[Item]) -> list[list[Reply]]:
        return self._history.begin([item[0] for item in group]).replies()

    def _unanswered(self, group: list[Item]) -> None:
        """The store did not answer this group, nor those that were sent after it: all are asked again."""
        later, self._waiting, self._number = self._waiting, [], 0
        for other, sent in self._sent:
            sent.abandon()
            group += other
        self._sent.clear()
        for item in (*map(_again, group), *later):
            self._wait(*item)
        for _, works, _, unanswered in group:
            if unanswered is not None:
                for work in works:
                    unanswered(work)


def _has_new_data(command: Command) -> bool:
    """Return whether a command stores data of its message. The others only repeat a key that the store has accepted."""
    return isinstance(command, Claim | Park | Join) or (isinstance(command, Complete) and bool(command.outgoing))


def _again(item: Item) -> Item:
    """What is sent when the store answers again: the same commands, or the release of claims that may have been made."""
    asked, works, _, unanswered = item
    if unanswered is None:
        return item
    like = asked.like
    release = Release(trigger=like.trigger, id=like.id, source=like.source, token=like.token, history_ttl=like.history_ttl)
    return CommandBatch(release, asked.ids, asked.tokens), works, _nothing_to_do, None


def _nothing_to_do(_: Sequence[WorkItem], __: Sequence[Reply]) -> None:
    """Nobody waits for the answer: to a claim whose asker was told that there is none, or to a note."""


class HistoryCommands:
    """Makes the commands of one trigger. `worker` is the owner that a claim names."""

    def __init__(self, declaration: Declaration, worker: str = "") -> None:
        self._trigger = declaration.name
        self._lease = declaration.lease
        self._ttl = declaration.history_ttl
        self._worker = worker
        self._outbox = declaration.outbox
        self._same_transaction = declaration.same_transaction
        self._said: dict[tuple[object, ...], Command] = {}

    def claims(self, works: Sequence[WorkItem], *, take_over: bool, despite_loss: bool) -> CommandBatch:
        """Claims of messages whose ids have one source, whose delivery counts are equal, and whose bodies are not checked."""
        first = works[0]
        what = (first.source, first.arrival.delivery_count, take_over, despite_loss)
        like = self._said.get(what)
        if like is None:
            like = self._said[what] = self._claim(first, take_over, despite_loss)
        return _alike(like, works)

    def claim(self, work: WorkItem, *, take_over: bool, despite_loss: bool, decided: bool = False) -> Claim:
        """A claim of one message."""
        command = self._claim(work, take_over, despite_loss)
        command.decided = decided
        return command

    def completions(self, works: Sequence[WorkItem], outcome: str) -> CommandBatch:
        """Completions of messages whose ids have one source."""
        what = (works[0].source, outcome)
        like = self._said.get(what)
        if like is None:
            like = self._said[what] = self.complete(works[0], outcome)
        completions = _alike(like, works)
        if self._outbox:
            completions.outgoing = [work.outgoing for work in works]
        return completions

    def complete(self, work: WorkItem, outcome: str) -> Complete:
        """The completion of one message."""
        return Complete(**self.key(work), history_ttl=self._ttl, outcome=outcome)

    def release(self, work: WorkItem, to: State, lease: float, reason: str | None = None) -> Release:
        """The claim is given up for what is planned; a `lease` (seconds) is kept."""
        return Release(**self.key(work), history_ttl=self._ttl, to=to, lease=lease, reason=reason or to.value)

    def renew(self, work: WorkItem) -> Renew:
        """The lease begins anew."""
        return Renew(**self.key(work), history_ttl=self._ttl, lease=self._lease)

    def abandon(self, work: WorkItem, entry: Entry) -> Abandon:
        """The message is another's, who is dead."""
        return Abandon(**{**self.key(work), "token": entry.token}, lease=LAST_WORD)

    def park(self, work: WorkItem, reason: str, envelope: bytes) -> Park:
        """The message waits in the history for a decision, with a full copy."""
        owner = work.entry.owner if work.entry else None
        count = work.arrival.delivery_count
        return Park(**self.key(work), history_ttl=self._ttl, envelope=envelope, reason=reason, delivery_count=count, owner=owner)

    def join(self, work: WorkItem, join: JoinSpec, activation: str, place: str, envelope: bytes) -> Join:
        """The message takes its place in the set of its activation id, with a full copy."""
        return Join(
            trigger=self._trigger,
            id=stored_id(activation),
            source=SOURCE,
            token=SOURCE,
            history_ttl=self._ttl,
            place=place,
            member=work.id or new_token(),
            envelope=envelope,
            needed=len(join.destinations) if join.kind == "and" else 1,
            expires=join.expires,
            failed_run=work.failed_run,
        )

    def key(self, work: WorkItem) -> dict[str, Any]:
        """What every command about a message begins with."""
        assert work.id is not None
        return {"trigger": self._trigger, "id": work.id, "source": work.source, "token": work.token}

    def _claim(self, work: WorkItem, take_over: bool, despite_loss: bool) -> Claim:
        return Claim(
            **self.key(work),
            history_ttl=self._ttl,
            lease=self._lease,
            delivery_count=work.arrival.delivery_count,
            take_over=take_over,
            owner=self._worker,
            body_hash=work.body_hash,
            despite_loss=despite_loss or self._same_transaction,  # the handler's writes were lost with the entry
            brief=work.body_hash is None and work.failed_run is None,
            failed_run=work.failed_run,
        )


def unclaimed_completion(declaration: Declaration, work: WorkItem) -> Complete:
    """Return a completion that stores the outgoing messages of an unclaimed message. Its entry makes repeating it harmless."""
    token, ttl = f"{work.token}-sequel" if work.call.is_sequel else work.token, declaration.history_ttl
    return Complete(trigger=declaration.name, id=token, source="outbox", token=token, history_ttl=ttl, outgoing=work.outgoing)


def _alike(like: Command, works: Sequence[WorkItem]) -> CommandBatch:
    ids: Any = [work.id for work in works]  # each has one
    return CommandBatch(like, ids, [work.token for work in works], lasting=True)
