"""A request and response channel to a broker: one link in each direction, with responses matched by correlation id.

The first request begins a session and attaches the links. They stay open until the broker closes them, and the next request then
opens new ones.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from typing import Any, Generic, NamedTuple, TypeVar

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import MessageFormatError
from jmsclient_amqp.codec.sections import Sections, scan
from jmsclient_amqp.connection.context import AmqpContext
from jmsclient_amqp.connection.errors import limit_reached
from jmsclient_amqp.engine.delivery_states import ACCEPT, ACCEPTED
from jmsclient_amqp.engine.errors import Condition, EngineError
from jmsclient_amqp.engine.receiving import ReceivingLink
from jmsclient_amqp.engine.sending import SendingLink
from jmsclient_amqp.engine.session import Session
from jmsclient_amqp.primitives import read

RequestT = TypeVar("RequestT")
ResponseT = TypeVar("ResponseT")
_CORRELATION_ID_INDEX = 5


class ChannelLinks(NamedTuple):
    """The session and the two links of an open channel."""

    session: Session
    requests: SendingLink
    responses: ReceivingLink


class RequestChannel(ABC, Generic[RequestT, ResponseT]):
    """Queues requests, sends them as credit allows, and tracks their futures. All methods here run on the I/O thread.

    A subclass supplies the broker's addresses and message format through the abstract methods.

    Args:
        context: The connection.
        purpose: A description of the channel, for the error that is raised if the broker allows no more sessions or links.
        max_open: The maximum number of requests that await a response, or None for no limit. If the broker closes the channel, this
            many of the oldest requests fail, and the rest are sent on new links.
    """

    def __init__(self, context: AmqpContext, purpose: str, *, max_open: int | None) -> None:
        self.context = context
        self._purpose = purpose
        self._max_open = max_open
        self._links: ChannelLinks | None = None
        self._queued: deque[tuple[SignalSafeFuture[ResponseT], RequestT]] = deque()
        self._open_requests: dict[str, SignalSafeFuture[ResponseT]] = {}  # the unanswered requests, by request id
        self._unsettled: dict[int, str] = {}  # request ids by delivery number

    @abstractmethod
    def attach(self, session: Session, name: str) -> ChannelLinks:
        """Attach both links under this name."""

    @abstractmethod
    def is_ready(self, responses: ReceivingLink) -> bool:
        """Return whether the broker has attached the response link, so that a request can be sent."""

    @abstractmethod
    def transfer(self, links: ChannelLinks, request_id: str, request: RequestT) -> int | None:
        """Encode and send a request. Return its delivery number, or None if it is pre-settled."""

    @abstractmethod
    def decode(self, message: bytes, sections: Sections, fields: list[Any]) -> ResponseT:
        """Decode a response. `fields` is its properties section, at least up to the correlation id. Raises MessageFormatError."""

    @abstractmethod
    def refusal(self, condition: Condition | None) -> Exception:
        """Return the error for a request that the broker refused."""

    def blocked_error(self, session: Session) -> Exception | None:
        """Return an error if queued requests should fail now instead of waiting."""
        return None

    def detach(self, links: ChannelLinks) -> None:
        """End the session, or close only the links if the session is shared."""
        if self.context.sessions.shared:
            links.requests.close()
            links.responses.close()
            self.context.sessions.leave(self)
        else:
            links.session.end()

    def submit(self, future: SignalSafeFuture[ResponseT], request: RequestT) -> None:
        """Queue a request. The future gets its response or error."""
        self._queued.append((self.context.track(future), request))
        self._send_queued()

    def _pop_future(self, request_id: str) -> SignalSafeFuture[ResponseT] | None:
        """Remove an open request and return its future, or None if the id is unknown."""
        future = self._open_requests.pop(request_id, None)
        if future is not None:
            self.context.untrack(future)
        return future

    def on_event(self) -> None:
        """Handle an event of the links or their session."""
        links = self._links
        if links is None:
            return
        for run in links.responses.take().runs:
            if not run.settled:
                links.responses.settle([*range(run.first, run.first + len(run.messages))], ACCEPT)
            for message in run.messages:
                self._on_response(message)
        for first, count, outcome in links.requests.take_outcomes():
            for number in range(first, first + count):
                request_id = self._unsettled.pop(number, "")
                if outcome.code != ACCEPTED and (future := self._pop_future(request_id)) is not None:
                    future.fail(self.refusal(outcome.condition))
        closed = next((endpoint for endpoint in links if endpoint.remote_closed), None)
        if closed is not None:
            error = self.refusal(closed.condition)
            self._links = None
            self.detach(links)
            self._unsettled.clear()
            self._fail_oldest(error, self._max_open)
        self._send_queued()

    def _on_response(self, message: bytes) -> None:
        """Complete the request that a response belongs to. If that is unknown, fail every request that it could belong to."""
        try:
            sections = scan(message)
            fields = read(message, sections.properties)[0] if sections.properties else []
            request_id = fields[_CORRELATION_ID_INDEX] if isinstance(fields, list) and len(fields) > _CORRELATION_ID_INDEX else None
            if not isinstance(request_id, str):
                raise MessageFormatError("it has no correlation id")
        except MessageFormatError as error:
            self._fail_oldest(_unreadable(error), len(self._open_requests))
            return
        if (future := self._pop_future(request_id)) is not None:
            try:
                future.set_result(self.decode(message, sections, fields))
            except MessageFormatError as error:
                future.fail(_unreadable(error))

    def _has_sendable(self) -> bool:
        return bool(self._queued) and len(self._open_requests) != self._max_open

    def _send_queued(self) -> None:
        if not self._has_sendable():
            return
        links = self._links
        if links is None:
            self._open_links()
        elif (error := self.blocked_error(links.session)) is not None:
            self._fail_oldest(error)
        elif self.is_ready(links.responses):
            while self._has_sendable() and links.requests.credit:
                future, request = self._queued.popleft()
                request_id = self.context.link_name("request")
                self._open_requests[request_id] = future
                links.responses.grant(1)
                number = self.transfer(links, request_id, request)
                if number is not None:
                    self._unsettled[number] = request_id

    def _open_links(self) -> None:
        try:
            self._links = links = self.attach(self.context.sessions.begin(self), self.context.link_name("management"))
        except EngineError as error:
            self._fail_oldest(limit_reached(self._purpose, error))
        else:
            links.requests.owner = links.responses.owner = self

    def _fail_oldest(self, error: Exception, count: int | None = None) -> None:
        """Fail all open requests, and then queued requests until `count` have failed. If `count` is None, fail all requests."""
        futures = [*self._open_requests.values()]
        self._open_requests.clear()
        while self._queued and len(futures) != count:
            futures.append(self._queued.popleft()[0])
        for future in futures:
            self.context.untrack(future)
            future.fail(error)


def _unreadable(error: MessageFormatError) -> MessageFormatError:
    return MessageFormatError(f"cannot read the broker's response to a management request, which may have taken effect: {error}")
