"""The sender that commits nothing, because the application has a transaction or the provider has none."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from functools import partial

import jpype

from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import ConfigurationError, JmsClientError, MessageFormatError, RequestTimeoutError, ResourceAllocationError
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Receipt
from jmsclient_jvm.sending.base import BLOCKED_AFTER, CHECK_INTERVAL, JvmSender

_REFUSALS = (ConfigurationError, MessageFormatError, ResourceAllocationError)


class _SendProgress:
    """The progress of one `send`, shared by the caller and the Java thread."""

    def __init__(self, messages: Sequence[PlainContent]) -> None:
        self.messages = messages
        self.receipts: list[Receipt] = []
        self.advanced_at = time.monotonic()
        self._attempted = 0
        self._cancelled = False
        self._lock = threading.Lock()

    def mark_attempted(self, count: int) -> None:
        """Record that the first `count` messages may reach the broker. Raises RequestTimeoutError if the send was cancelled."""
        with self._lock:
            if self._cancelled:
                raise RequestTimeoutError("the send was cancelled")
            self._attempted, self.advanced_at = count, time.monotonic()

    def cancel(self) -> int:
        """Stop sending, and return how many messages may have taken effect."""
        with self._lock:
            self._cancelled = True
            return self._attempted


class DirectSender(JvmSender):
    """Sends each message with its own Java call. A message whose call has begun may arrive."""

    @waits
    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> WaitSteps[list[Receipt]]:
        if self._scheduler is not None and self._scheduler.is_needed(messages):
            yield from as_steps(self._scheduler.check)
        clock = self._context.clock
        slot = self._producer.slot
        progress = _SendProgress(messages)
        deadline = self._deadline(room_deadline, confirm_timeout)
        caller_decides = slot.is_transacted and self._session.keeps_waiting
        future = slot.executor.submit(partial(self._send_each, progress))
        try:
            while not (yield from as_steps(future.wait_until, clock.deadline(CHECK_INTERVAL))):
                seconds = time.monotonic() - progress.advanced_at
                is_advancing = progress.receipts and seconds < BLOCKED_AFTER
                if self._is_wanted(seconds) if caller_decides else is_advancing or clock.remaining(deadline) != 0:
                    continue
                if not progress.cancel():
                    raise self._full_error()
                if caller_decides:
                    slot.cancel_send()
                advice = "; it may be full, or the transaction may exceed its limit" if slot.is_transacted else ""
                raise RequestTimeoutError(f"the broker did not answer in time: sending to {self._name}{advice}")
            future.wait(None)
        except JmsClientError as error:
            attempted = progress.cancel()
            failure = self.failure(error, messages, progress.receipts.copy(), attempted)
            raise failure from failure.__cause__
        finally:
            progress.cancel()
        return progress.receipts

    def _send_each(self, progress: _SendProgress) -> None:
        producer = self._producer
        with producer.noticing_deletion():
            producer.ensure_open()
            self._context.refusals.check(producer.java_name)
            for count, content in enumerate(progress.messages, 1):
                send = producer.prepare([content])
                work = producer.slot.work
                progress.mark_attempted(count)
                had_sends = work.has_sends
                try:
                    sent = send()
                except jpype.JException as exception:
                    # A refused send needs no rollback, which would redeliver a received message that is about to be dead-lettered.
                    work.has_sends = had_sends or not isinstance(self._context.translate(exception), _REFUSALS)
                    raise
                producer.check_late_reply()
                producer.check_wildcard()
                progress.receipts.append(producer.apply_headers(content, *sent))
