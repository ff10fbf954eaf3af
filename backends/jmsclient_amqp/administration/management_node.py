"""Sends requests to the management address of Artemis or Qpid Broker-J, which respond on a dynamic address.

Each broker's own module defines the content of the requests. Based on the observed behaviour of Artemis 2.40 and Broker-J 9.2.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, NoReturn

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConfigurationError, MessageFormatError, UnsupportedFeatureError
from jmsclient_amqp.codec.sections import APPLICATION, PROPERTIES, VALUE, Sections
from jmsclient_amqp.connection.context import AmqpContext
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.fields import encode
from jmsclient_amqp.engine.performatives import Source, Target
from jmsclient_amqp.engine.receiving import ReceivingLink
from jmsclient_amqp.engine.session import Session
from jmsclient_amqp.links.request_channel import ChannelLinks, RequestChannel
from jmsclient_amqp.links.termini import sender_source
from jmsclient_amqp.primitives import NULL, described, encode_list, read, text

REQUEST_TIMEOUT: Final = 30.0
"""The maximum time in seconds to wait for a response."""
BULK_TIMEOUT: Final = 600.0
"""The maximum time in seconds to wait for an operation that may move, list or remove very many messages."""


class BrokerAttributes(dict[str, Any]):
    """Values reported by a broker. Reading a key that this broker version does not report raises UnsupportedFeatureError."""

    def __missing__(self, name: str) -> NoReturn:
        raise UnsupportedFeatureError(f"this version of the broker does not report {name!r}, which this call needs")


class Request(NamedTuple):
    """A management request: its application properties, an AMQP value as the body, and the response timeout in seconds."""

    properties: Mapping[str, Any]
    body: Any
    timeout: float = REQUEST_TIMEOUT


class Response(NamedTuple):
    """A management response: its application properties and its decoded body."""

    properties: Mapping[str, Any]
    body: Any


class ManagementNode(RequestChannel[Request, Response]):
    """The management address of one connection's broker. `permissions` describes the required rights, for error messages."""

    def __init__(self, context: AmqpContext, address: str, permissions: str) -> None:
        super().__init__(context, "administration", max_open=None)
        self._address = address
        self._permissions = permissions

    def call(self, *requests: Request) -> list[Response]:
        """Send the requests at once and wait for all responses. Call it from any thread except the I/O thread.

        Raises:
            ConfigurationError: The broker refused a request.
            ConnectionLostError: The connection was lost.
            RequestTimeoutError: The broker did not respond in time.
        """
        deadline = self.context.clock.deadline(max(request.timeout for request in requests))
        return [future.wait(deadline, f"a request to {self._address}") for future in self.begin(*requests)]

    def begin(self, *requests: Request) -> list[SignalSafeFuture[Response]]:
        """Send the requests as `call` does, but return the futures of their responses."""
        context = self.context
        context.check_open()
        futures: list[SignalSafeFuture[Response]] = [SignalSafeFuture(context.clock) for _ in requests]
        for future, request in zip(futures, requests, strict=True):
            context.loop.post(self.submit, future, request)
        if context.dead:
            for future in futures:
                future.fail(context.lost_error())
        return futures

    def attach(self, session: Session, name: str) -> ChannelLinks:
        responses = session.receiver(name, Source(dynamic=True), Target(name), pre_settled=True)
        requests = session.sender(name, sender_source(name), Target(self._address))
        return ChannelLinks(session, requests, responses)

    def is_ready(self, responses: ReceivingLink) -> bool:
        return bool(responses.remote_address)

    def transfer(self, links: ChannelLinks, request_id: str, request: Request) -> int:
        return links.requests.send([_encode_request(request_id, links.responses.remote_address, request)])

    def decode(self, message: bytes, sections: Sections, fields: list[Any]) -> Response:
        properties = read(message, sections.application)[0] if sections.application else {}
        if not isinstance(properties, dict):
            raise MessageFormatError("its application properties are not a map")
        return Response(properties, read(message, sections.body)[0] if sections.body else None)

    def refusal(self, condition: Condition | None) -> ConfigurationError:
        reason = "gave no reason" if condition is None else f"reported {condition}"
        return ConfigurationError(f"the broker refused a request to {self._address}; {self._permissions}. It {reason}")


def _encode_request(request_id: str, reply_to: str, request: Request) -> bytes:
    properties = encode_list([text(request_id), NULL, NULL, NULL, text(reply_to)])
    application_properties = encode(dict(request.properties))
    return (
        described(PROPERTIES, properties) + described(APPLICATION, application_properties) + described(VALUE, encode(request.body))
    )
