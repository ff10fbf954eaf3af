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
from jmsclient.trigger.declaration.joins import SET_SOURCE, JoinSpec
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.work_item import WorkItem

OnReply = Callable[[WorkItem, Reply], None]
OnReplies = Callable[[Sequence[WorkItem], Sequence[Reply]], None]
OnUnconfirmed = Callable[[WorkItem], None]
OnRefused = Callable[[WorkItem, Command, HistoryDataError], None]
QueuedCommands = tuple[CommandBatch, Sequence[WorkItem], OnReplies, OnUnconfirmed | None]
"""What is asked, about whom, and who is to be told."""

DEAD_OWNER_DELAY = 5.0
"""Seconds in which what a process wrote before it died is sure to reach the history (TR-69)."""
MAX_BACKGROUND_WRITES = 1000
MIN_GROUP_SIZE = 64
"""Commands that are worth a call of their own, sent while more are gathered; twice as many are the next time, up to `MAX_GROUP_SIZE`."""
MAX_GROUP_SIZE = 128
MAX_CALLS_IN_FLIGHT = 8
"""Calls on their way at once, for each takes a connection."""


class HistoryClient:
    """One trigger's connection to `history`."""

    def __init__(self, history: DocumentHistory, clock: Clock) -> None:
        self._history = history
        self._clock = clock
        self._spent = 0.0
        self._waiting: list[QueuedCommands] = []
        self._command_count = 0  # of the commands that wait
        self._sent: deque[tuple[list[QueuedCommands], Sent]] = deque()
        self._send_threshold = MIN_GROUP_SIZE if history.sends_ahead else math.inf
        """When this many commands wait, they are sent ahead."""

    def __len__(self) -> int:
        return self._command_count + len(self._sent)

    def add(self, command: Command, item: WorkItem, on_reply: OnReply, on_unconfirmed: OnUnconfirmed | None = None) -> None:
        """Send a command about a message with the next group. `on_reply` is called with both and may add further commands;
        `on_unconfirmed` (of a claim) is called instead when the store did not answer."""
        self.add_all(CommandBatch.of(command), [item], lambda items, replies: on_reply(items[0], replies[0]), on_unconfirmed)

    def add_all(
        self, batch: CommandBatch, items: Sequence[WorkItem], on_replies: OnReplies, on_unconfirmed: OnUnconfirmed | None = None
    ) -> None:
        """Send commands about many messages. `on_replies` is called with as many as one call to the store is about, `on_unconfirmed`
        with each."""
        start, number = 0, len(items)
        while self._command_count + number - start >= self._send_threshold:
            end = start + max(0, int(self._send_threshold) - self._command_count)  # none of these, where as many notes wait already
            if end > start:
                self._enqueue(batch.part(start, end), items[start:end], on_replies, on_unconfirmed)
            self._send()
            start = end
        if start == 0:
            self._enqueue(batch, items, on_replies, on_unconfirmed)
        elif start < number:
            self._enqueue(batch.part(start, number), items[start:], on_replies, on_unconfirmed)

    def _enqueue(self, *queued: *QueuedCommands) -> None:
        self._waiting.append(queued)
        self._command_count += len(queued[1])

    def time_spent(self) -> float:
        """Seconds in the store since it was asked last."""
        spent, self._spent = self._spent, 0.0
        return spent

    @property
    def awaits_reply(self) -> bool:
        """Somebody waits for an answer."""
        return any(on_replies is not _ignore_replies for _, _, on_replies, _ in self._waiting)

    def write_later(self, command: Command, item: WorkItem) -> None:
        """Tell the store when it answers again, if not too much waits by then: nobody needs to know. Takes the place of what
        waits for the same token."""
        self.forget(command.token)
        if self._command_count < MAX_BACKGROUND_WRITES:
            self._enqueue(CommandBatch.of(command), [item], _ignore_replies, None)

    def forget(self, token: str) -> bool:
        """Drop the command that waits for this token, for it was given up (TR-50). True if there was one."""
        before, waiting = self._command_count, self._waiting
        self._waiting, self._command_count = [], 0
        for batch, items, on_replies, on_unconfirmed in waiting:
            if token not in batch.tokens:
                self._enqueue(batch, items, on_replies, on_unconfirmed)
                continue
            for index, (other, item) in enumerate(zip(batch.tokens, items, strict=True)):
                if other != token:
                    self._enqueue(batch.part(index, index + 1), [item], on_replies, on_unconfirmed)
        return self._command_count < before

    def exchange(self, on_refused: OnRefused | None = None) -> None:
        """Send all that waits, and what the answers ask for in turn, until nothing does.

        `on_refused` is called instead of a command's callback if the store refuses its data. Without it, a refusal counts as an
        outage. Raises HistoryUnavailableError when all who wanted to be told of that were told, in the order asked.
        """
        while self._waiting or self._sent:
            if self._waiting:
                self._send()
            group, sent = self._sent.popleft()
            started = self._clock.monotonic()
            try:
                try:
                    replies = sent.replies()
                except HistoryDataError as error:
                    self._isolate_refusal(group, error, on_refused)
                    continue
            except HistoryUnavailableError:
                self._requeue_unconfirmed(group)
                self._send_threshold = math.inf
                raise
            finally:
                self._spent += self._clock.monotonic() - started
            for (_, items, on_replies, _), batch_replies in zip(group, replies, strict=True):
                on_replies(items, batch_replies)
            if self._history.sends_ahead and not self._sent:
                self._send_threshold = MIN_GROUP_SIZE

    def _send(self) -> None:
        group, self._waiting, self._command_count = self._waiting, [], 0
        started = self._clock.monotonic()
        self._sent.append((group, self._history.begin([queued[0] for queued in group])))
        self._spent += self._clock.monotonic() - started
        if self._send_threshold < math.inf:
            self._send_threshold = (
                min(MIN_GROUP_SIZE << len(self._sent), MAX_GROUP_SIZE) if len(self._sent) < MAX_CALLS_IN_FLIGHT else math.inf
            )

    def _isolate_refusal(self, group: list[QueuedCommands], error: HistoryDataError, on_refused: OnRefused | None) -> None:
        """Resend the halves of a refused group, or report its only command.

        Raises HistoryUnavailableError if the store fails, or refuses something that all of the trigger's messages share.
        """
        singles: list[QueuedCommands] = [
            (batch.part(index, index + 1), [item], on_replies, on_unconfirmed)
            for batch, items, on_replies, on_unconfirmed in group
            for index, item in enumerate(items)
        ]
        if middle := len(singles) // 2:
            for half in (singles[middle:], singles[:middle]):
                self._sent.appendleft((half, Sent(partial(self._replies, half))))
            return
        [(batch, [item], on_replies, _)] = singles
        [command] = batch.commands()
        if on_replies is _ignore_replies:
            return
        if on_refused is None or not _has_new_data(command):
            raise error
        try:
            self._history.lookup_many(command.trigger, [(getattr(command, "owner", None) or "probe", "probe")])
        except HistoryDataError as cause:
            raise HistorySetupError(f"{cause}; rename the trigger, worker or namespace, or use a UTF8 database") from cause
        on_refused(item, command, error)

    def _replies(self, group: list[QueuedCommands]) -> list[list[Reply]]:
        return self._history.begin([queued[0] for queued in group]).replies()

    def _requeue_unconfirmed(self, group: list[QueuedCommands]) -> None:
        """The store did not answer this group, nor those that were sent after it: all are asked again."""
        later, self._waiting, self._command_count = self._waiting, [], 0
        for other, sent in self._sent:
            sent.abandon()
            group += other
        self._sent.clear()
        for queued in (*map(_to_resend, group), *later):
            self._enqueue(*queued)
        for _, items, _, on_unconfirmed in group:
            if on_unconfirmed is not None:
                for item in items:
                    on_unconfirmed(item)


def _has_new_data(command: Command) -> bool:
    """Return whether a command stores data of its message. The others only repeat a key that the store has accepted."""
    return isinstance(command, Claim | Park | Join) or (isinstance(command, Complete) and bool(command.outgoing))


def _to_resend(queued: QueuedCommands) -> QueuedCommands:
    """What is sent when the store answers again: the same commands, or the release of claims that may have been made."""
    batch, items, _, on_unconfirmed = queued
    if on_unconfirmed is None:
        return queued
    template = batch.like
    release = Release(
        trigger=template.trigger, id=template.id, source=template.source, token=template.token, history_ttl=template.history_ttl
    )
    return CommandBatch(release, batch.ids, batch.tokens), items, _ignore_replies, None


def _ignore_replies(_: Sequence[WorkItem], __: Sequence[Reply]) -> None:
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
        self._templates: dict[tuple[object, ...], Command] = {}

    def claims(self, items: Sequence[WorkItem], *, take_over: bool, despite_loss: bool) -> CommandBatch:
        """Claims of messages whose ids have one source, whose delivery counts are equal, and whose bodies are not checked."""
        first = items[0]
        cache_key = (first.source, first.arrival.delivery_count, take_over, despite_loss)
        template = self._templates.get(cache_key)
        if template is None:
            template = self._templates[cache_key] = self._claim(first, take_over, despite_loss)
        return _batch_from_template(template, items)

    def claim(self, item: WorkItem, *, take_over: bool, despite_loss: bool, decided: bool = False) -> Claim:
        """A claim of one message."""
        command = self._claim(item, take_over, despite_loss)
        command.decided = decided
        return command

    def completions(self, items: Sequence[WorkItem], outcome: str) -> CommandBatch:
        """Completions of messages whose ids have one source."""
        cache_key = (items[0].source, outcome)
        template = self._templates.get(cache_key)
        if template is None:
            template = self._templates[cache_key] = self.complete(items[0], outcome)
        completions = _batch_from_template(template, items)
        if self._outbox:
            completions.outgoing = [item.outgoing for item in items]
        return completions

    def complete(self, item: WorkItem, outcome: str) -> Complete:
        """The completion of one message."""
        return Complete(**self.key(item), history_ttl=self._ttl, outcome=outcome)

    def release(self, item: WorkItem, to: State, lease: float, reason: str | None = None) -> Release:
        """The claim is given up for what is planned; a `lease` (seconds) is kept."""
        return Release(**self.key(item), history_ttl=self._ttl, to=to, lease=lease, reason=reason or to.value)

    def renew(self, item: WorkItem) -> Renew:
        """The lease begins anew."""
        return Renew(**self.key(item), history_ttl=self._ttl, lease=self._lease)

    def abandon(self, item: WorkItem, entry: Entry) -> Abandon:
        """The message is another's, who is dead."""
        return Abandon(**{**self.key(item), "token": entry.token}, lease=DEAD_OWNER_DELAY)

    def park(self, item: WorkItem, reason: str, envelope: bytes) -> Park:
        """The message waits in the history for a decision, with a full copy."""
        owner = item.entry.owner if item.entry else None
        count = item.arrival.delivery_count
        return Park(**self.key(item), history_ttl=self._ttl, envelope=envelope, reason=reason, delivery_count=count, owner=owner)

    def join(self, item: WorkItem, join: JoinSpec, activation: str, slot: str, envelope: bytes) -> Join:
        """The message takes its place in the set of its activation id, with a full copy."""
        return Join(
            trigger=self._trigger,
            id=stored_id(activation),
            source=SET_SOURCE,
            token=SET_SOURCE,
            history_ttl=self._ttl,
            place=slot,
            member=item.id or new_token(),
            envelope=envelope,
            needed=len(join.destinations) if join.kind == "and" else 1,
            expires=join.expires,
            failed_run=item.failed_run,
        )

    def key(self, item: WorkItem) -> dict[str, Any]:
        """What every command about a message begins with."""
        assert item.id is not None
        return {"trigger": self._trigger, "id": item.id, "source": item.source, "token": item.token}

    def _claim(self, item: WorkItem, take_over: bool, despite_loss: bool) -> Claim:
        return Claim(
            **self.key(item),
            history_ttl=self._ttl,
            lease=self._lease,
            delivery_count=item.arrival.delivery_count,
            take_over=take_over,
            owner=self._worker,
            body_hash=item.body_hash,
            despite_loss=despite_loss or self._same_transaction,  # the handler's writes were lost with the entry
            brief=item.body_hash is None and item.failed_run is None,
            failed_run=item.failed_run,
        )


def unclaimed_completion(declaration: Declaration, item: WorkItem) -> Complete:
    """Return a completion that stores the outgoing messages of an unclaimed message. Its entry makes repeating it harmless."""
    token, ttl = f"{item.token}-sequel" if item.call.is_follow_up else item.token, declaration.history_ttl
    return Complete(trigger=declaration.name, id=token, source="outbox", token=token, history_ttl=ttl, outgoing=item.outgoing)


def _batch_from_template(template: Command, items: Sequence[WorkItem]) -> CommandBatch:
    ids: Any = [item.id for item in items]  # each has one
    return CommandBatch(template, ids, [item.token for item in items], lasting=True)
