"""Lists a queue's available messages over a browsing link, without consuming them or changing delivery counts.

At most one page is in flight. Only the value that the caller derives from each message is kept.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar

from jmsclient.clock import Clock
from jmsclient.destination import Destination, Queue
from jmsclient.errors import ConnectionLostError
from jmsclient.transport.administration import MessageInfo
from jmsclient.transport.contract import Arrival, ReceiverSpec, TransportSession

T = TypeVar("T")
PAGE_SIZE: Final = 100
REQUEST_TIMEOUT: Final = 30.0
"""The maximum time in seconds that the broker may take to deliver a page."""


class _BrowserSink(Generic[T]):
    """A sink that converts each message and collects the results."""

    def __init__(self, convert: Callable[[Arrival, float], T], wall: float) -> None:
        self.results: list[T] = []
        self.error: Exception | None = None
        self._convert = convert
        self._wall = wall

    def delivered(self, batch: list[Arrival]) -> None:
        self.results += [self._convert(arrival, self._wall) for arrival in batch]

    def closed(self, error: Exception | None) -> None:
        self.error = error or ConnectionLostError("the broker closed the browser")

    def recall(self) -> None:
        """Do nothing, because a browser holds no messages to release."""


class Browser:
    """Browses queues over one connection, using the `open_session` of its transport. Thread-safe."""

    def __init__(self, open_session: Callable[..., TransportSession], clock: Clock) -> None:
        self.open_session = open_session
        self.clock = clock

    def browse(self, queue: Queue, selector: str | None, convert: Callable[[Arrival, float], T]) -> list[T]:
        """Return `convert(arrival, wall_time)` for each available message, in order. Raises the errors of `open_receiver`."""
        sink = _BrowserSink(convert, self.clock.wall())
        session: Any = self.open_session(transacted=False, deadline=self._deadline())
        try:
            receiver = session.open_receiver(
                ReceiverSpec(destination=queue, kind="browse", selector=selector), sink, self._deadline()
            )
            previous_count = -1
            while len(sink.results) > previous_count and sink.error is None:
                previous_count = len(sink.results)
                receiver.request(PAGE_SIZE)
                receiver.drain(self._deadline())
        finally:
            session.close(self._deadline())
        if sink.error is not None:
            raise sink.error
        return sink.results

    def _deadline(self) -> float | None:
        return self.clock.deadline(REQUEST_TIMEOUT)


def info_of(arrival: Arrival, destination: Destination, wall: float) -> MessageInfo:
    """Describe an available message. Its age is calculated from the wall clock time `wall`."""
    sent_at = arrival.content.header("timestamp")
    return MessageInfo(
        message_id=arrival.content.message_id,
        destination=destination.address,
        state="visible",
        owner=None,
        age=None if sent_at is None else max(0.0, wall - sent_at),
        delivery_count=None if arrival.delivery_count < 0 else arrival.delivery_count - 1,
        priority=arrival.content.header("priority"),
        persistent=arrival.persistent,
        size=arrival.size,
    )
