"""Defines the process-wide hooks for per-message tracing and log context (TR-74). Both are disabled by default.

Events report a fact afterwards, whereas a span or a log context has to surround the call itself. `exporters.tracing` implements the
tracer with OpenTelemetry.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Protocol, Self

from jmsclient.destination import Destination
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Arrival, Outcome, Peer


class OpenSpan(ABC):
    """A started span. As a context manager, it ends the span and records any exception from the block."""

    @abstractmethod
    def end(self, error: BaseException | None) -> None:
        """End the span, and mark it as failed if `error` is given."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.end(error)


class SendSpan(OpenSpan):
    """The span of one send, or of several messages to one destination. Any thread may end it."""

    @abstractmethod
    def inject(self, contents: Sequence[PlainContent]) -> None:
        """Add the trace context to the properties of messages that are about to be sent."""


class MessageTracer(Protocol):
    """Creates spans. Tracers and their spans never raise, because a tracing failure must not change a message's outcome."""

    def sending(self, peer: Peer, destination: Destination) -> SendSpan:
        """Start the span of a send, as a child of the caller's current span."""

    def processing(
        self, peer: Peer, destination: Destination, arrivals: Sequence[Arrival], trigger: str | None = None, attempt: int = 1
    ) -> OpenSpan:
        """Start the span of a listener call or a trigger's handler call. It stays current until the same thread or task ends it."""

    def received(self, peer: Peer, destination: Destination, arrival: Arrival) -> None:
        """Record that a receive call or an iteration returned a message to the application."""

    def settling(self, peer: Peer, destination: Destination | None, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Record the outcome of the arrivals that are not yet settled. `destination` is None if it is unknown."""


class Instruments:
    """The instrumentation that is enabled in this process.

    The library reads these attributes once per send or acknowledgement, once per group of messages in a trigger, and once when it
    creates a consumer.
    """

    __slots__ = ("error_observers", "log_context", "meters", "span_tracer", "tracer")

    def __init__(self) -> None:
        self.tracer: MessageTracer | None = None
        self.log_context = False
        self.span_tracer: MessageTracer | None = None
        self.meters: list[Callable[[MessageTracer | None], MessageTracer]] = []
        self.error_observers: list[Callable[[str, str | None, BaseException], None]] = []
        """Each receives the trigger, the message id and the error of a failed call. Events carry only the error's type."""

    def update(self) -> None:
        """Rebuild `tracer` by wrapping `span_tracer` with each function in `meters`. Call this after changing either attribute."""
        tracer = self.span_tracer
        for wrap in self.meters:
            tracer = wrap(tracer)
        self.tracer = tracer


instruments = Instruments()
