"""Makes the sends of several sessions with the same Java calls, because each call releases the GIL and has to win it back.

`java/SharedSends.java` sends and commits on each session independently, and lets Python keep any commit from starting. Only a
commit's outcome is judged here. A send that fails or blocks ends as unsent, and `CommittingSender.send` then applies its rules.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from enum import IntEnum
from functools import partial
from typing import Any, Self

import jpype

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConnectionLostError, JmsClientError, RequestTimeoutError, SendError
from jmsclient.message import PlainContent
from jmsclient.message.json_text import parse_json
from jmsclient.transport.shared_send import SharedSend
from jmsclient_jvm.codec.writer import SentHeaders
from jmsclient_jvm.sending.base import BLOCKED_AFTER, CHECK_INTERVAL, JvmSender
from jmsclient_jvm.sending.producer import JavaProducer

POLL_MILLISECONDS = 50
"""The longest time for which a lost connection goes unnoticed while Java sends."""


class TaskState(IntEnum):
    """The state of one send in `SharedSends.java`."""

    SENDING = 0
    CANCELLED = 1
    SEND_FAILED = 2
    COMMITTING = 3
    COMMIT_FAILED = 4
    COMMITTED = 5


class JvmSharedSend(SharedSend):
    """The messages for one producer, in a transaction of their own."""

    def __init__(self, sender: JvmSender, producer: JavaProducer, messages: Sequence[PlainContent]) -> None:
        self.sender = sender
        self.producer = producer
        self.slot = producer.slot
        self.connection = producer.slot.context
        self.messages = messages
        self.failed_commit: SignalSafeFuture[None] | None = None
        """Raises the translation of the commit's exception, which may need a request to the broker."""

    @classmethod
    def run_together(cls, sends: Sequence[Self], is_wanted: Callable[[], bool], confirm_timeout: float) -> None:
        _SendGroup(sends, is_wanted, confirm_timeout).wait()

    def record(self, state: int, headers: list[list[Any]], failure: Any) -> None:
        """Apply the last state of this send's Java task, before the slot's executor gets the session back."""
        slot = self.slot
        if state >= TaskState.COMMITTING:
            for content, sent in zip(self.messages, headers, strict=True):
                self.producer.apply_headers(content, SentHeaders(*sent))
        if state == TaskState.COMMITTED:
            self.is_confirmed = True
            return
        self.producer.pause_sharing()
        if state in (TaskState.CANCELLED, TaskState.COMMITTING):
            self._give_up_session()
        else:
            slot.work.has_sends = True  # so that no other shared send uses the session before its rollback
        if state == TaskState.SEND_FAILED:
            slot.executor.post(slot.abort)
        elif state == TaskState.COMMIT_FAILED:
            self.failed_commit = slot.executor.submit(partial(self._raise_commit_failure, failure))
        elif state == TaskState.COMMITTING and (loss := slot.context.failure) is not None:
            self.fail(ConnectionLostError(loss))
        elif state == TaskState.COMMITTING:
            self.fail(RequestTimeoutError("the broker did not answer in time: the commit"))

    def fail(self, error: JmsClientError) -> None:
        """Record the error of a commit, unless it shows that the messages are unsent."""
        failure = self.sender.failure(error, self.messages, (), len(self.messages))
        self.error = failure if isinstance(failure, SendError) and failure.in_doubt else None

    def _raise_commit_failure(self, exception: Exception) -> None:
        with self.producer.rolling_back_on_error(), self.slot.translating_commit():
            raise exception

    def _give_up_session(self) -> None:
        """Close a session that a Java thread is still using. No attempt for its destination opens another meanwhile."""
        slot = self.slot
        closing = slot.context.congestion.closing

        def close() -> None:
            with suppress(jpype.JException):
                slot.close()
            del closing[slot]

        closing[slot] = self.producer.route
        slot.is_detached = True
        slot.executor.post(close)


class _SendGroup:
    """Runs sends on the first one's executor, which borrows the other sessions from theirs."""

    def __init__(self, sends: Sequence[JvmSharedSend], is_wanted: Callable[[], bool], confirm_timeout: float) -> None:
        self._sends = sends
        self._is_wanted = is_wanted
        self._confirm_timeout = confirm_timeout
        self._context = sends[0].slot.context
        self._began_at = time.monotonic()
        self._start_right = threading.Lock()
        """The executor takes it to start the Java tasks, or the caller takes it to leave all messages unsent."""
        # A lost connection does not fail this future, because only the executor can learn which commits have started.
        self._ended: SignalSafeFuture[None] = SignalSafeFuture(self._context.clock)
        sends[0].slot.executor.post(self._run)

    def wait(self) -> None:
        """Wait for the outcomes, on the caller's thread."""
        clock = self._context.clock
        while not self._ended.wait_until(clock.deadline(CHECK_INTERVAL)):
            if self._gives_up() and self._start_right.acquire(blocking=False):
                return
        deadline = clock.deadline(self._confirm_timeout)
        for send in self._sends:
            if send.failed_commit is not None:
                try:
                    send.failed_commit.wait(deadline, "the commit")
                except JmsClientError as error:
                    send.fail(error)

    def _gives_up(self) -> bool:
        """Return whether to cancel the sends whose commit has not started."""
        seconds = time.monotonic() - self._began_at
        is_lost = self._context.failure is not None
        return is_lost or seconds >= BLOCKED_AFTER or (seconds >= CHECK_INTERVAL and not self._is_wanted())

    def _run(self) -> None:
        try:
            with ExitStack() as borrowed:
                self._send([send for send in self._sends if send.slot.executor.lend(borrowed) and send.producer.can_share])
        finally:
            self._ended.set_result()

    def _send(self, candidates: list[JvmSharedSend]) -> None:
        sends: list[JvmSharedSend] = []
        fields: list[object] = []
        numbers: list[int] = []
        offsets = [0, 0]
        for send in candidates:
            try:
                own_fields, own_numbers = send.producer.encode(send.messages)
            except Exception:  # noqa: BLE001, S112  # the ordinary send meets the same error, and reports it
                continue
            sends.append(send)
            fields += own_fields
            numbers += own_numbers
            offsets += len(fields), len(numbers)
        sessions = [send.slot.sending_session for send in sends]
        java = self._context.java_shared_sends
        if self._context.failure is not None or not self._start_right.acquire(blocking=False):
            return
        try:
            tasks = java.start(sessions, [send.producer.java for send in sends], offsets, fields, numbers)
            for index, (state, headers) in enumerate(self._final_states(tasks)):
                sends[index].record(state, headers, tasks.failure(index) if state == TaskState.COMMIT_FAILED else None)
        except Exception as error:  # the executor ends the connection, but any commit may have started
            for send in sends:
                if not send.is_confirmed:
                    send.fail(ConnectionLostError(str(self._context.translate(error))))
            raise

    def _final_states(self, tasks: Any) -> Any:
        """Wait until no send can start its commit any more, and every commit has ended or has taken too long."""
        while True:
            results = parse_json(str(tasks.collect(POLL_MILLISECONDS)))
            states = {state for state, _ in results}
            if TaskState.SENDING in states:
                if self._gives_up():
                    tasks.cancel()
                continue
            is_overdue = time.monotonic() - self._began_at >= BLOCKED_AFTER + self._confirm_timeout
            if TaskState.COMMITTING not in states or is_overdue or self._context.failure is not None:
                return results
