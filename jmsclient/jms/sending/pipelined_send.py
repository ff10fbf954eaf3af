"""Pipelines `send_many`: sends the next batch while the previous batch awaits confirmation, so neither client nor broker is idle.

A batch starts only if no earlier batch is known to have failed, and it is stopped if an earlier batch fails. The `Sender` keeps the
messages in order. Not thread-safe. Rule IF-30.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import cast

from jmsclient.errors import ConnectionLostError, JmsClientError, SendError
from jmsclient.message import PlainContent, Texts
from jmsclient.transport.contract import Begun, Receipt

Batch = Sequence[PlainContent]


def ids_of(receipts: Sequence[Receipt]) -> list[str]:
    """Return the ids of confirmed messages. A backend may return a `Texts` batch itself in place of a list of receipts."""
    batch: object = receipts
    return batch.ids if isinstance(batch, Texts) else [receipt.message_id for receipt in cast(list[Receipt], batch)]


class PipelinedSend:
    """The batches of one `send_many`, of which at most two are in transit.

    Args:
        send: Sends a batch and waits, like `Sender.send`.
        begin: Starts a batch, like `Sender.begin`. It also gets the bytes in transit, and returns None if `send` must be used.
        finish: Waits for a started batch, like `Begun.finish`.
        confirm: Gets the ids of each confirmed batch, in order.
    """

    def __init__(
        self,
        *,
        send: Callable[[Batch], Sequence[Receipt]],
        begin: Callable[[Batch, int], Begun | None],
        finish: Callable[[Begun], Sequence[Receipt]],
        confirm: Callable[[list[str]], None],
    ) -> None:
        self._send = send
        self._begin = begin
        self._finish = finish
        self._confirm = confirm
        self._last_batch: Begun | None = None

    def send(self, batch: Batch) -> None:
        """Start a batch after the earlier ones. Raises like `Sender.send`, and the error covers the batches in transit."""
        if self._last_batch is not None and self._last_batch.failed:
            self.finish()
        last_batch = self._last_batch
        new_batch: Begun | None = None
        with suppress(ConnectionLostError):  # the blocking send below handles a lost connection
            new_batch = self._begin(batch, 0 if last_batch is None else last_batch.size)
        if new_batch is None:
            self.finish()
            self._confirm(ids_of(self._send(batch)))
            return
        self._last_batch = new_batch
        if last_batch is not None:
            self._wait(last_batch, new_batch)

    def finish(self) -> None:
        """Wait for the batch in transit. Call this after an error too. Raises like `Sender.send`."""
        if self._last_batch is not None:
            self._wait(self._last_batch, None)

    def stop(self) -> None:
        """Abandon the batch in transit. Its messages that have not been written yet are not sent."""
        last_batch, self._last_batch = self._last_batch, None
        if last_batch is not None:
            last_batch.stop()

    def _wait(self, batch: Begun, successor: Begun | None) -> None:
        try:
            receipts = self._finish(batch)
        except JmsClientError as error:
            self._last_batch = None
            outcome = BatchOutcome.from_error(error, batch)
            if successor is not None:
                outcome.add(self._abort(successor))
            if not (outcome.confirmed or outcome.in_doubt) and not isinstance(error, SendError):
                raise  # nothing was sent, and the original error gives the reason
            raise outcome.error(error) from error.__cause__
        if successor is None:
            self._last_batch = None
        self._confirm(ids_of(receipts))

    def _abort(self, successor: Begun) -> BatchOutcome:
        """Stop a batch whose predecessor failed, and return its outcome."""
        successor.stop()
        try:
            return BatchOutcome(confirmed=ids_of(self._finish(successor)))
        except JmsClientError as error:
            return BatchOutcome.from_error(error, successor)


class BatchOutcome:
    """The ids of the confirmed, in-doubt and unsent messages of one or more batches, in order."""

    def __init__(self, *, confirmed: Sequence[str] = (), in_doubt: Sequence[str] = (), unsent: Sequence[str] = ()) -> None:
        self.confirmed = list(confirmed)
        self.in_doubt = list(in_doubt)
        self.unsent = list(unsent)

    @classmethod
    def from_error(cls, error: JmsClientError, batch: Begun) -> BatchOutcome:
        """Return a failed batch's outcome. Any error other than SendError means that no message of the batch was sent."""
        if isinstance(error, SendError):
            return cls(confirmed=error.confirmed, in_doubt=error.in_doubt, unsent=error.unsent)
        return cls(unsent=batch.ids)

    def add(self, other: BatchOutcome) -> None:
        """Append the outcome of the next batch."""
        self.confirmed += other.confirmed
        self.in_doubt += other.in_doubt
        self.unsent += other.unsent

    def error(self, first_error: JmsClientError) -> SendError:
        """Return one error for all batches, with the text of the first failure."""
        return SendError(str(first_error.args[0] if first_error.args else first_error), self.confirmed, self.in_doubt, self.unsent)
