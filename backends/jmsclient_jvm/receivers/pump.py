"""Passes commits and receives to `java/SessionPump.java`, and reads their results.

Every Java call releases the GIL and has to win it back, so each call here carries the work of many sessions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import jpype

from jmsclient_jvm.codec.decoding import MessageDecoder, Received
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.receivers.scheduler import Task
from jmsclient_jvm.slot import ConsumerSlot

_COMMIT_FIRST, _COMMIT_IF_EMPTY, _TAKE = 1, 2, 4
_COMMIT_FAILED, _RECEIVE_FAILED, _TIMED_OUT, _STILL_POLLING, _TAKEN = 1, 2, 4, 8, 16
_RESULT_HEADER = struct.Struct(">iii")
_MAX_ID = 2**31


class TaskResult(NamedTuple):
    """The outcome of one task. After a failed commit, the session has not received."""

    task: Task[ConsumerSlot]
    messages: list[Received]
    timed_out: bool = False
    commit_error: Exception | None = None
    receive_error: Exception | None = None
    is_taken: bool = False


class _Source(NamedTuple):
    java: Any
    decoder: MessageDecoder
    consumer: Any


class Pump:
    """Runs tasks on Java threads. Every method calls Java. Only one thread may call `collect`."""

    def __init__(self, context: JvmContext, create_decoder: Callable[[], MessageDecoder]) -> None:
        self.takes = False
        """Whether a poll ends at a persistent message, and otherwise commits its messages before it returns them."""
        self._context = context
        self._create_decoder = create_decoder
        self._source_class = jpype.JClass("jmsclient.SessionPump$Source")
        self._sources: WeakKeyDictionary[ConsumerSlot, _Source] = WeakKeyDictionary()
        self._running: dict[int, tuple[Task[ConsumerSlot], _Source]] = {}
        self._ids = count()
        self._java = jpype.JClass("jmsclient.SessionPump")(
            context.api.Message.class_,
            context.profile.can_wait and context.settings.timed_receive,
            jpype.JProxy("java.util.concurrent.Callable", dict={"call": context.enter_thread}),
        )
        context.dependents.add(self._java)

    @property
    def fastest_commit(self) -> float:
        """The seconds that the fastest commit of taken messages took."""
        return float(self._java.fastestCommit)

    def _attach(self, slot: ConsumerSlot) -> _Source:
        """Make the slot's later tasks use its new consumer."""
        decoder = self._sources[slot].decoder if slot in self._sources else self._create_decoder()
        java = self._source_class(slot.session if slot.is_transacted else None, slot.consumer, decoder.reader)
        source = self._sources[slot] = _Source(java, decoder, slot.consumer)
        return source

    def decoder_of(self, slot: ConsumerSlot) -> MessageDecoder:
        """Return the decoder that has read the slot's messages."""
        return self._sources[slot].decoder

    def submit(self, tasks: Sequence[Task[ConsumerSlot]], milliseconds: int) -> None:
        """Start the tasks. Their polls wait for `milliseconds`."""
        is_extended = milliseconds > self._context.poll_milliseconds  # to save requests, which is never the case on IBM MQ
        sources: list[Any] = []
        numbers: list[int] = []
        for task in tasks:
            slot = task.record.session
            task_id = next(self._ids) % _MAX_ID
            if (source := self._sources.get(slot)) is None or source.consumer is not slot.consumer:
                source = self._attach(slot)
            self._running[task_id] = task, source
            # Commit after an empty poll, because IBM MQ moves poison messages within the session's transaction.
            may_commit = slot.is_transacted and task.may_commit_empty_poll and not is_extended
            sources.append(source.java)
            numbers += task_id, _COMMIT_FIRST * task.commits | _COMMIT_IF_EMPTY * may_commit | _TAKE * self.takes, task.limit
        self._java.submit(sources, numbers, milliseconds)

    def collect(self, *, lingers: bool, reports_commits: bool) -> Iterator[TaskResult]:
        """Wait for a result or for `wake`, at most for the poll interval, and yield all results.

        With `lingers`, wait a moment longer for the results of the other tasks, so that fewer calls are needed. With
        `reports_commits`, a task's commit and its poll may have separate results, so that the commit's need not wait.
        """
        data = bytes(self._java.collect(self._context.poll_milliseconds, lingers, reports_commits))
        start = 0
        while start < len(data):
            task_id, flags, length = _RESULT_HEADER.unpack_from(data, start)
            start += _RESULT_HEADER.size + length
            task, source = self._running.pop(task_id)
            if flags & _STILL_POLLING:
                self._running[task_id] = task._replace(commits=False), source
                yield TaskResult(task._replace(limit=0), [])
                continue
            if flags & _COMMIT_FAILED:
                yield TaskResult(task, [], commit_error=source.java.failure)
                continue
            error = source.java.failure if flags & _RECEIVE_FAILED else None
            try:
                messages = source.decoder.decode(data[start - length : start]) if length else []
            except Exception as unreadable:  # noqa: BLE001  # the receiver handles it as a failed receive
                messages, error = [], unreadable
            yield TaskResult(task, messages, bool(flags & _TIMED_OUT), receive_error=error, is_taken=bool(flags & _TAKEN))

    def wake(self) -> None:
        """Make the current or the next `collect` return at once."""
        self._java.wake()

    def close(self) -> None:
        """End the Java threads, and wait briefly for them. Idempotent."""
        self._context.dependents.discard(self._java)
        self._java.close()
