"""Tracks the batches of one `send_many`, so that the error that ends it accounts for the whole call. Rule IF-30."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import AbstractContextManager
from types import TracebackType

from jmsclient.errors import JmsClientError, SendError, TransactionRolledBackError
from jmsclient.jms.sending.outgoing import MessageIds
from jmsclient.message import PlainContent


class SendProgress(AbstractContextManager[object]):
    """A context manager that gives any error of its block the attributes `confirmed`, `in_doubt` and `unsent`."""

    def __init__(self, bodies: object, ids: MessageIds, *, transacted: bool) -> None:
        self.confirmed: list[str] = []
        self.pending: deque[Sequence[PlainContent]] = deque()
        """The batches that were passed on for sending and are not confirmed, in order."""
        self._total = len(bodies) if isinstance(bodies, list | tuple) else 0
        self._ids = ids
        self._transacted = transacted

    def confirm(self, ids: Sequence[str]) -> None:
        """Record the confirmation of the oldest pending batch."""
        self.confirmed += ids
        self.pending.popleft()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None:
            return
        pending = [content.message_id or "" for batch in self.pending for content in batch]
        confirmed = self.confirmed
        in_doubt = list[str]()
        unsent = list[str]()
        if not pending or not isinstance(error, JmsClientError):  # the bodies raised, or the wait was interrupted
            reported, in_doubt = error, pending
        else:
            # A connection's failure is one object, which other calls raise too. `copy` would call a constructor that may differ.
            reported = type(error).__new__(type(error), *error.args)
            vars(reported).update(vars(error))
            if isinstance(error, SendError):
                confirmed = [*confirmed, *error.confirmed]
                in_doubt = [*error.in_doubt]
                unsent = [*error.unsent]
            unsent += pending[len(confirmed) - len(self.confirmed) + len(in_doubt) + len(unsent) :]
            if self._transacted and isinstance(error, TransactionRolledBackError):
                confirmed, unsent = [], confirmed + unsent
        unsent += [self._ids.next() for _ in range(self._total - len(confirmed) - len(in_doubt) - len(unsent))]
        vars(reported).update(confirmed=tuple(confirmed), in_doubt=tuple(in_doubt), unsent=tuple(unsent))
        if reported is not error:
            raise reported.with_traceback(trace) from error.__cause__
