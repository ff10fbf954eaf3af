"""Combines the history calls of a trigger's lanes, as a database combines commits.

A transacted lane has one message at a time, so it would pay for a whole call twice per message. While one lane's call is in
progress, the other lanes' commands therefore collect, and the first of those lanes then sends them all.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice

from jmsclient.clock import Clock, Wakeup
from jmsclient.errors import HistoryDataError, HistoryUnavailableError
from jmsclient.history.commands import CommandBatch, Reply
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.results import Sent

NEAR_SECONDS = 0.001
"""Calls are combined once one of them has been this quick. With a more distant store, waiting would cost more than it saves."""


@dataclass(slots=True)
class _Request:
    batches: Sequence[CommandBatch]
    wakeup: Wakeup
    leads: bool = False
    replies: list[list[Reply]] | None = None
    outage: HistoryUnavailableError | None = None


class SharedHistoryCalls:
    """Offers `DocumentHistory.begin` to several lanes. The store's commands must never wait for a lock. Thread-safe."""

    def __init__(self, history: DocumentHistory, clock: Clock) -> None:
        self._history = history
        self._clock = clock
        self._is_near = False
        self._lock = threading.Lock()  # guards `_requests`
        self._requests: list[_Request] = []
        """The unanswered requests. The thread of the first one makes the call."""

    def begin(self, batches: Sequence[CommandBatch]) -> Sent:
        """Return a call that starts when its replies are requested."""
        return Sent(partial(self._call_together if self._is_near else self._call_alone, batches))

    def _call_alone(self, batches: Sequence[CommandBatch]) -> list[list[Reply]]:
        started = self._clock.monotonic()
        replies = self._history.begin(batches).replies()
        self._is_near |= self._clock.monotonic() - started < NEAR_SECONDS
        return replies

    def _call_together(self, batches: Sequence[CommandBatch]) -> list[list[Reply]]:
        request = _Request(batches, self._clock.wakeup())
        with self._lock:
            is_first = not self._requests
            self._requests.append(request)
        if not is_first:
            request.wakeup.wait()
        if is_first or request.leads:
            self._lead()
        if request.outage is not None:
            raise request.outage
        return self._call_alone(batches) if request.replies is None else request.replies

    def _lead(self) -> None:
        """Make one call for all waiting requests, and pass the lead to the first request that has arrived meanwhile."""
        group = self._requests.copy()
        try:
            replies = iter(self._history.begin([batch for request in group for batch in request.batches]).replies())
            for request in group:
                request.replies = list(islice(replies, len(request.batches)))
        except HistoryDataError:
            pass  # each lane repeats its own commands, which is idempotent, so that the refusal reaches only its message
        except HistoryUnavailableError as error:
            self._is_near = False
            for request in group:
                request.outage = error
        finally:
            with self._lock:
                del self._requests[: len(group)]
                successors = self._requests[:1]
            for request in successors:
                request.leads = True
            for request in group[1:] + successors:
                request.wakeup.wake()
