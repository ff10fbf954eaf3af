"""Holds messages whose handlers have returned until their outgoing messages are confirmed.

Each call keeps its handler slot, its lease and its `order_by` key meanwhile. That bounds memory and the number of In Doubt messages
after a kill. Requires the pipeline lock.

Rules: TR-37, TR-71.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.execution.batch import HandlerItem
from jmsclient.trigger.execution.send_queue import SendQueue
from jmsclient.trigger.state.call_record import FAILED, SENDING, SUCCEEDED, UNCONFIRMED
from jmsclient.trigger.state.publication import Publication, SendInDoubtError


class PendingSends:
    """One lane's calls in the trigger's send queue. `wake` wakes the pipeline."""

    def __init__(self, declaration: Declaration, queue: SendQueue, wake: Callable[[], None]) -> None:
        self._queue = queue
        self._wake = wake
        self._repeatable = declaration.in_doubt == "run" or declaration.options.abandoned == "retry"
        self._items: dict[Publication, HandlerItem] = {}
        self._done: deque[Publication] = deque()  # append and popleft are atomic: no lock

    def __len__(self) -> int:
        """Count the handler calls that wait for a confirmation."""
        return len(self._items)

    def submit(self, items: Sequence[HandlerItem]) -> None:
        """Submit the publications of these calls together."""
        publications = []
        for item in items:
            publication = item.call.publication
            assert publication is not None
            item.call.advance(SENDING)
            publication.repeatable = self._repeatable
            self._items[publication] = item
            publications.append(publication)
        self._queue.submit(publications, self._on_done)

    def collect(self) -> list[HandlerItem]:
        """Record the results of the sends that have ended, and return their calls."""
        ended = []
        while self._done:
            publication = self._done.popleft()
            item, error = self._items.pop(publication), publication.error
            if error is None:
                item.call.advance(SUCCEEDED)
            else:
                item.call.fail(error, state=UNCONFIRMED if isinstance(error, SendInDoubtError) else FAILED)
            ended.append(item)
        return ended

    def withdraw(self, *, force: bool) -> None:
        """Stop sending: see `SendQueue.withdraw`."""
        self._queue.withdraw(list(self._items), force=force)

    def _on_done(self, publication: Publication) -> None:
        self._done.append(publication)
        self._wake()
