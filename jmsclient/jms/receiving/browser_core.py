"""`BrowserCore`: the browser behind `QueueBrowser` and `aio.QueueBrowser`. Browsing locks no messages and counts no deliveries.

A cursor requests a page of messages, drains its receiver, and yields the messages that arrived. An empty page ends the iteration.
So there is no buffer to release. The broker decides whether a loop sees a snapshot of the queue or also later changes. If the
destination or the broker forbids read ahead, each page has one message.

Jakarta Messaging 3.1 section 8.6; rules RA-7, RA-9, RA-11, RA-12.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Iterator
from dataclasses import replace

from jmsclient.destination import Destination, Queue, ReadAheadAllowed, display_name, parse_destination
from jmsclient.errors import ConnectionLostError, IllegalStateError, InvalidDestinationError
from jmsclient.jms.core.session_core import SessionCore
from jmsclient.jms.read_ahead import ask_broker
from jmsclient.jms.receiving.consumer_factory import checked_kind, checked_owner, checked_selector
from jmsclient.message import Message
from jmsclient.options import DefaultReadAhead
from jmsclient.transport.contract import RELEASE, Arrival, Receiver, ReceiverSpec

FIRST_PAGE_SIZE = 1
"""The number of messages in the first page, when their size is still unknown."""
PAGE_GROWTH = 10
"""The factor by which a page may exceed the one before it, because a few messages say little about the size of the others."""
MAX_PAGE_SIZE = 100
MAX_PAGE_BYTES = 8 << 20
"""The byte limit of a page (RA-9). A page always holds at least one message.

The page size is estimated from the largest message of the previous page. If the messages turn out larger, the remaining demand is
withdrawn. As for consumers, the backend then limits how much is still in transit.
"""


def open_browser(session: SessionCore, destination: str | Queue, selector: str | None) -> BrowserCore:
    """Validate the arguments of `create_browser`, and check that the broker accepts them."""
    return open_physical_browser(session, session.context.destination_settings.resolve(parse_destination(destination)), selector)


def open_physical_browser(session: SessionCore, target: Destination, selector: str | None) -> BrowserCore:
    """Open a browser like `open_browser`, without applying the settings to the queue's name."""
    context = session.context
    if not isinstance(target, Queue):
        raise InvalidDestinationError(f"{display_name(target)}: only queues can be browsed")
    spec = ReceiverSpec(
        destination=checked_owner(session, target),
        selector=checked_selector(selector, context.capabilities),
        kind=checked_kind("browse", target, context.capabilities),
    )
    browser = BrowserCore(session, spec)
    session.guard.run(browser.check)
    return browser


class BrowserCore:
    """Opens a cursor for each iteration over a queue, and closes the cursors when the browser closes."""

    def __init__(self, session: SessionCore, spec: ReceiverSpec) -> None:
        self.closed = False
        self.destination = spec.destination
        self.selector = spec.selector
        self._session = session
        self._background = session.context.background
        self._spec = spec
        self._cursors: weakref.WeakSet[BrowserCursor] = weakref.WeakSet()

    def check(self) -> None:
        """Open and close a receiver, to check that the broker allows this browse. Raises the broker's error if it does not."""
        self._background.call_shielded(lambda: self._open_receiver(_Page()).close(self._session.request_deadline()))

    def open_cursor(self) -> BrowserCursor:
        """Return a new cursor that starts at the head of the queue."""
        if self.closed:
            raise IllegalStateError(f"the browser of {display_name(self.destination)} is closed")
        return self._session.guard.run(lambda: self._background.call_shielded(self._open_cursor))

    def _open_cursor(self) -> BrowserCursor:
        page = _Page()
        context = self._session.context
        destination, queue = ask_broker(context.transport, self.destination, self._session.request_deadline())
        is_forbidden = destination.read_ahead_allowed is ReadAheadAllowed.NO or (queue and queue.value) is DefaultReadAhead.DISABLED
        may_be_disabled = context.options.default_read_ahead is DefaultReadAhead.DISABLED
        receiver = self._open_receiver(page, wants_all=not (is_forbidden or may_be_disabled))
        default = receiver.default_read_ahead
        if default is DefaultReadAhead.UNKNOWN:
            default = context.options.default_read_ahead
        max_page_size = 1 if is_forbidden or default is DefaultReadAhead.DISABLED else MAX_PAGE_SIZE
        cursor = BrowserCursor(self, self._session, page, receiver, max_page_size)
        self._cursors.add(cursor)
        return cursor

    def _open_receiver(self, page: _Page, *, wants_all: bool = False) -> Receiver:
        spec = replace(self._spec, wants_all=wants_all)
        return self._session.transport_session.open_receiver(spec, page, self._session.request_deadline())

    def close(self) -> None:
        """Close the browser and its cursors. Idempotent."""
        if not self.closed:
            self.closed = True
            self._background.post(self._close_cursors)

    def _close_cursors(self) -> None:
        for cursor in list(self._cursors):
            cursor.end()

    def __repr__(self) -> str:
        return f"<QueueBrowser {self.destination}{' closed' if self.closed else ''}>"


class _Page:
    """A cursor's `Sink`, which collects the messages of the current page."""

    def __init__(self) -> None:
        self.arrivals: deque[Arrival] = deque()
        self.remaining_bytes = MAX_PAGE_BYTES
        """The number of bytes that still fit in the current page."""
        self.error: Exception | None = None
        """The error that ended the browse. A cursor never resumes on a new connection, because it would repeat or skip messages."""

    def delivered(self, batch: list[Arrival]) -> None:
        self.arrivals.extend(batch)
        unsettled = [arrival for arrival in batch if not arrival.settled]
        if unsettled:  # Release these messages, because the backend expects a settlement and a browser must not consume them.
            unsettled[0].receiver.settle(unsettled, RELEASE)
        self.remaining_bytes -= sum(arrival.size for arrival in batch)
        if self.remaining_bytes < 0:
            batch[0].receiver.withdraw()

    def closed(self, error: Exception | None) -> None:
        self.error = error or ConnectionLostError("the broker closed the browser")

    def recall(self) -> None:
        """Do nothing, because a browser holds only copies of messages."""


class BrowserCursor(Iterator[Message]):
    """An iterator that reads a queue from its head, one page at a time."""

    def __init__(self, browser: BrowserCore, session: SessionCore, page: _Page, receiver: Receiver, max_page_size: int) -> None:
        self._browser = browser
        self._session = session
        self._page = page
        self._receiver = receiver
        self._max_page_size = max_page_size
        self._page_size = FIRST_PAGE_SIZE
        self._closed = False

    def __next__(self) -> Message:
        while (message := self.poll()) is None:
            if self._ended:
                raise StopIteration
            self._session.guard.run(lambda: self._session.context.background.call_shielded(self._fetch_page))
            if not self._page.arrivals:
                self._session.context.background.call_shielded(self.end)
        return message

    @property
    def _ended(self) -> bool:
        return self._closed or self._browser.closed or self._session.guard.closed

    def poll(self) -> Message | None:
        """Return the next message of the current page, or None at the end of the page. Never blocks."""
        arrivals = self._page.arrivals
        while arrivals and not self._ended:
            arrival = arrivals.popleft()
            if arrival.expires_at is None or arrival.expires_at > self._session.context.clock.wall():
                return Message.received(arrival.content, arrival.delivery_count, None, arrival)
        return None

    def _fetch_page(self) -> None:
        """Request the next page and wait for it."""
        if not self._session.context.started:
            raise IllegalStateError("the connection is stopped; start it to browse")
        receiver = self._receiver
        backend_receiver = receiver.present
        self._page.remaining_bytes = MAX_PAGE_BYTES
        receiver.request(self._page_size)
        receiver.drain(self._session.request_deadline())
        lost = backend_receiver is None or receiver.present is not backend_receiver
        if lost and self._page.error is None:  # after a lost connection, an empty page does not mean the end of the queue
            self._page.closed(
                ConnectionLostError(f"the connection was lost while browsing {display_name(self._browser.destination)}")
            )
        if self._page.error is not None:
            raise self._page.error
        largest = max((arrival.size for arrival in self._page.arrivals.copy()), default=0)
        self._page_size = max(1, min(self._max_page_size, PAGE_GROWTH * self._page_size, MAX_PAGE_BYTES // max(largest, 1)))

    def end(self) -> None:
        """Close the receiver. Idempotent."""
        if not self._closed:
            self._closed = True
            self._receiver.close(self._session.request_deadline())

    def __del__(self) -> None:
        """Schedule the close of a cursor that was not read to its end. A finalizer must not take a lock."""
        if not self._closed and not self._session.guard.closed:
            receiver = self._receiver
            session = self._session
            session.context.background.post(lambda: receiver.close(session.request_deadline()))
