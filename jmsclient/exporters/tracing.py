"""Traces sends, receives, handler calls and settlements as OpenTelemetry spans (TR-74).

The trace context travels in message properties, and spans never contain a message body. Names follow OpenTelemetry's messaging
conventions, which are still in development. Needs opentelemetry-api (extra `telemetry`). The application chooses the SDK and the
propagators.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from types import TracebackType

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, Span, SpanKind, StatusCode, TracerProvider

from jmsclient.destination import Destination, TemporaryQueue, TemporaryTopic
from jmsclient.errors import MessageFormatError, describe_error, printable
from jmsclient.events import MAX_ID_LENGTH, emit
from jmsclient.instrumentation import OpenSpan, SendSpan, instruments
from jmsclient.message import PlainContent
from jmsclient.message.content import Content
from jmsclient.message.conversion import checked_properties
from jmsclient.transport.contract import Arrival, Outcome, Peer, Verb

DASH = "__dash__"
"""The replacement for hyphens, which JMS property names cannot contain. OpenTelemetry's Java agent uses the same text."""
SYSTEMS = ("activemq", "rabbitmq")
"""The values of `messaging.system` that are detected from the broker's product name."""
SETTLEMENTS = {
    Verb.ACCEPT: "ack",
    Verb.RELEASE: "release",
    Verb.RETRY: "release",
    Verb.RETRY_ELSEWHERE: "release",
    Verb.DEAD_LETTER: "reject",
    Verb.EXPIRE: "reject",
}
Attributes = dict[str, str | int]


class OpenTelemetryTracing:
    """Creates spans for this process's sends, receives, settlements, and handler and listener calls.

    Thread-safe. If several instances are started, the last one traces.

    Spans have the conventions' attributes for the system, destination, operation, message id, conversation id, batch size,
    server and error type. An empty receive has no span. Neither has an implicit settlement: in AUTO or DUPS_OK mode, in a
    transaction, or at a close.

    Args:
        system: The value of `messaging.system`. Default: `activemq`, `rabbitmq` or `jms`, depending on the broker.
        tracer_provider: Replaces the global provider.
    """

    def __init__(self, *, system: str | None = None, tracer_provider: TracerProvider | None = None) -> None:
        self._tracer = trace.get_tracer("jmsclient", tracer_provider=tracer_provider)
        self._system = system
        self._guard = _ErrorGuard()

    def start(self) -> None:
        """Start tracing all producers and workers, and the consumers created from now on."""
        instruments.span_tracer = self
        instruments.update()

    def stop(self) -> None:
        """Stop creating spans. Idempotent."""
        if instruments.span_tracer is self:
            instruments.span_tracer = None
            instruments.update()

    def sending(self, peer: Peer, destination: Destination) -> SendSpan:
        """Start the span for a send. Called by the library, not by applications."""
        span: Span = trace.INVALID_SPAN
        with self._guard:
            name, attributes = self._operation("send", peer, destination)
            span = self._tracer.start_span(name, kind=SpanKind.PRODUCER, attributes=attributes)
        return _ProducerSpan(span, self._guard)

    def processing(
        self, peer: Peer, destination: Destination, arrivals: Sequence[Arrival], trigger: str | None = None, attempt: int = 1
    ) -> OpenSpan:
        """Start the span for a handler or listener call. Called by the library, not by applications."""
        span: Span = trace.INVALID_SPAN
        parent = context.Context()  # an empty context, so that the span in which the worker was started never becomes the parent
        with self._guard:
            name, attributes = self._operation("process", peer, destination)
            if trigger is not None:
                attributes |= {"jmsclient.trigger": trigger, "jmsclient.attempt": attempt}
            parent, links = _sender_contexts(arrivals)
            span = self._tracer.start_span(name, parent, SpanKind.CONSUMER, attributes | _delivery_attributes(arrivals), links)
        return _ConsumerSpan(span, parent, self._guard)

    def received(self, peer: Peer, destination: Destination, arrival: Arrival) -> None:
        """Record a span for a received message. Called by the library, not by applications."""
        self._record_instant_span("receive", peer, destination, [arrival])

    def settling(self, peer: Peer, destination: Destination | None, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Record a span for the settlement of messages. Called by the library, not by applications."""
        if unsettled := [arrival for arrival in arrivals if not arrival.settled]:
            self._record_instant_span(SETTLEMENTS[outcome.verb], peer, destination, unsettled)

    def _record_instant_span(
        self, operation: str, peer: Peer, destination: Destination | None, arrivals: Sequence[Arrival]
    ) -> None:
        """Record a span that ends at once. Its parent is the current span if there is one, and otherwise the sender's span."""
        with self._guard:
            name, attributes = self._operation(operation, peer, destination)
            sender, links = _sender_contexts(arrivals)
            parent = None if trace.get_current_span().get_span_context().is_valid else sender
            self._tracer.start_span(name, parent, SpanKind.CLIENT, attributes | _delivery_attributes(arrivals), links).end()

    def _operation(self, operation: str, peer: Peer, destination: Destination | None) -> tuple[str, Attributes]:
        """Return a span's name and initial attributes. The name omits temporary destinations, to keep its cardinality low."""
        attributes: Attributes = {
            "messaging.system": self._system or next((system for system in SYSTEMS if system in peer.product.lower()), "jms"),
            "messaging.operation.name": operation,
            "messaging.operation.type": "settle" if operation in SETTLEMENTS.values() else operation,
        }
        if peer.server is not None:
            attributes["server.address"], attributes["server.port"] = peer.server
        if destination is None:
            return operation, attributes
        attributes["messaging.destination.name"] = destination.name
        if isinstance(destination, TemporaryQueue | TemporaryTopic):
            return operation, {**attributes, "messaging.destination.temporary": True}
        return f"{operation} {destination.name}", attributes


class _ErrorGuard:
    """A context manager that keeps errors in samplers, span processors and propagators from affecting messages.

    It suppresses every such error and logs the first.
    """

    _reported = False

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None) -> bool:
        if not isinstance(error, Exception):
            return False
        if not self._reported:
            self._reported = True
            text = f"tracing failed, so spans may be missing; messages are not affected: {describe_error(error)}"
            emit("tracing", "tracing_failed", text, level=logging.ERROR, traceback_of=error)
        return True


class _ProducerSpan(SendSpan):
    def __init__(self, span: Span, guard: _ErrorGuard) -> None:
        self._span = span
        self._guard = guard
        self._count = 0
        self._last_id_attributes: Attributes = {}

    def inject(self, contents: Sequence[PlainContent]) -> None:
        """Add the trace context to each message. A message that already has one keeps it, and the span links to that context."""
        with self._guard:
            self._count += len(contents)
            self._last_id_attributes = _id_attributes(contents[-1])
            carrier: dict[str, str] = {}
            propagate.inject(carrier, trace.set_span_in_context(self._span))
            properties = checked_properties({name.replace("-", DASH): value for name, value in carrier.items()})
            for content in contents:
                if content.properties() and (link := _link(_extract(content), content)):
                    self._span.add_link(link.context, link.attributes)
                elif properties:
                    content.add_properties(properties)

    def end(self, error: BaseException | None) -> None:
        with self._guard:
            self._span.set_attributes(
                self._last_id_attributes if self._count == 1 else {"messaging.batch.message_count": self._count}
            )
            _end(self._span, error)


class _ConsumerSpan(OpenSpan):
    def __init__(self, span: Span, parent: context.Context, guard: _ErrorGuard) -> None:
        self._span = span
        self._guard = guard
        self._token = context.attach(trace.set_span_in_context(span, parent))

    def end(self, error: BaseException | None) -> None:
        with self._guard:
            context.detach(self._token)
            _end(self._span, error)


def _end(span: Span, error: BaseException | None) -> None:
    if error is not None:
        kind = type(error)
        span.set_attribute("error.type", f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins."))
        span.set_status(StatusCode.ERROR, describe_error(error))
        span.record_exception(error)
    span.end()


def _sender_contexts(arrivals: Sequence[Arrival]) -> tuple[context.Context, list[Link]]:
    """Return the parent context and a span link to each sender. The parent is the sender's context, or empty for a batch."""
    senders = [_extract(arrival.content) for arrival in arrivals]
    links = [link for sender, arrival in zip(senders, arrivals, strict=True) if (link := _link(sender, arrival.content))]
    return senders[0] if len(senders) == 1 else context.Context(), links


def _delivery_attributes(arrivals: Sequence[Arrival]) -> Attributes:
    if len(arrivals) > 1:
        return {"messaging.batch.message_count": len(arrivals)}
    return {**_id_attributes(arrivals[0].content), "jmsclient.delivery_count": arrivals[0].delivery_count}


def _extract(content: Content) -> context.Context:
    """Return the sender's trace context, or an empty context if the message has no readable one."""
    carrier: dict[str, str] = {}
    with suppress(MessageFormatError):
        carrier = {name.replace(DASH, "-"): value for name, value in content.properties().items() if isinstance(value, str)}
    return propagate.extract(carrier, context.Context())


def _link(sender: context.Context, content: Content) -> Link | None:
    span_context = trace.get_current_span(sender).get_span_context()
    return Link(span_context, _id_attributes(content)) if span_context.is_valid else None


def _id_attributes(content: Content) -> Attributes:
    try:
        ids = {"messaging.message.id": content.message_id, "messaging.message.conversation_id": content.header("correlation_id")}
    except MessageFormatError:
        return {}
    return {name: printable(str(value), MAX_ID_LENGTH) for name, value in ids.items() if value is not None}
