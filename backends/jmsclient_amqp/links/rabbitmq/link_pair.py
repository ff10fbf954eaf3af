"""Sends queue management requests to RabbitMQ 4 over a request link and a response link of the same name.

A request has a method, a path and a body, as in HTTP. RabbitMQ 4.0 ends the whole session on an unknown or unauthorised
request, so the pair has its own session, which the next request reopens.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from jmsclient.errors import MessageFormatError, ResourceAllocationError
from jmsclient_amqp.codec.sections import PROPERTIES, VALUE, Sections
from jmsclient_amqp.connection.context import AmqpContext
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.fields import encode
from jmsclient_amqp.engine.performatives import Source, Target
from jmsclient_amqp.engine.receiving import ReceivingLink
from jmsclient_amqp.engine.session import Session
from jmsclient_amqp.links.request_channel import ChannelLinks, RequestChannel
from jmsclient_amqp.primitives import NULL, described, encode_list, encode_map, read, symbol, text

NODE: Final = "/management"
_PAIRED: Final = encode_map([symbol("paired"), b"\x41"])
BLOCKS_PUBLISHERS: Final = "the broker blocks publishers because of a memory or disk alarm"


class BlockedError(ResourceAllocationError):
    """A management request was not sent, because a resource alarm blocks it like any other message."""


class RabbitMqRequest(NamedTuple):
    """A management request."""

    method: str
    path: str
    body: Mapping[str, Any] | None


class RabbitMqReply(NamedTuple):
    """A management response, with an HTTP status code."""

    status: int
    body: Any


class RefusedError(Exception):
    """The broker ended the session instead of responding to a request."""

    def __init__(self, condition: Condition | None) -> None:
        super().__init__(str(condition))
        self.condition = condition


class LinkPair(RequestChannel[RabbitMqRequest, RabbitMqReply]):
    """The pair of links that carries management requests to RabbitMQ.

    The broker refuses a request by ending the session. Only one request is sent at a time, so that the refused request is known.
    """

    def __init__(self, context: AmqpContext) -> None:
        super().__init__(context, "a queue management request", max_open=1)

    def call(self, method: str, path: str, body: Mapping[str, Any] | None, deadline: float | None) -> RabbitMqReply:
        """Send a request and wait for its response. Call it from any thread except the I/O thread.

        Raises:
            RefusedError: The broker does not know the request, or the user lacks the permission.
            BlockedError: The broker has a resource alarm.
            ConnectionLostError: The connection was lost.
            RequestTimeoutError: The broker did not respond in time.
        """
        return self.context.loop.call(self.submit, deadline, f"{method} {path}", RabbitMqRequest(method, path, body))

    def attach(self, session: Session, name: str) -> ChannelLinks:
        source, target = Source(NODE), Target(NODE)
        responses = session.receiver(name, source, target, pre_settled=True, properties=_PAIRED)
        requests = session.sender(name, source, target, pre_settled=True, properties=_PAIRED)
        return ChannelLinks(session, requests, responses)

    def detach(self, links: ChannelLinks) -> None:
        links.session.end()

    def is_ready(self, responses: ReceivingLink) -> bool:
        return responses.remote_open

    def blocked_error(self, session: Session) -> BlockedError | None:
        return BlockedError(BLOCKS_PUBLISHERS) if session.window_closed else None

    def transfer(self, links: ChannelLinks, request_id: str, request: RabbitMqRequest) -> None:
        properties = encode_list([text(request_id), NULL, text(request.path), text(request.method), text("$me")])
        # RabbitMQ ends the session if a request has no body section, so send null instead.
        value = NULL if request.body is None else encode(dict(request.body))
        # The engine normally sends credit last, but the broker ends the session if it has no credit for the response.
        links.responses.send_credit()
        links.requests.send([described(PROPERTIES, properties) + described(VALUE, value)], settled=True)

    def decode(self, message: bytes, sections: Sections, fields: list[Any]) -> RabbitMqReply:
        status = str(fields[3])
        if len(status) != 3 or not status.isdecimal():
            raise MessageFormatError("it has no status code")
        return RabbitMqReply(int(status), read(message, sections.body)[0] if sections.body else None)

    def refusal(self, condition: Condition | None) -> RefusedError:
        return RefusedError(condition)
