"""Measures the duration and message count of sends. It uses the tracing hooks, whether or not tracing is enabled."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial

from jmsclient.destination import Destination
from jmsclient.instrumentation import MessageTracer, OpenSpan, SendSpan
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Arrival, Outcome, Peer

SendRecorder = Callable[[Destination, int, float, BaseException | None], None]
"""A callback that receives the destination, message count, duration in seconds and error of one send."""


class SendMeter:
    """A `MessageTracer` that reports each send to `record`, and passes every call on to `tracer`."""

    def __init__(self, record: SendRecorder, tracer: MessageTracer | None) -> None:
        self._record = record
        self._tracer = tracer

    def sending(self, peer: Peer, destination: Destination) -> SendSpan:
        span = _NoSpan() if self._tracer is None else self._tracer.sending(peer, destination)
        return _TimedSend(span, partial(self._record, destination))

    def processing(
        self, peer: Peer, destination: Destination, arrivals: Sequence[Arrival], trigger: str | None = None, attempt: int = 1
    ) -> OpenSpan:
        return _NoSpan() if self._tracer is None else self._tracer.processing(peer, destination, arrivals, trigger, attempt)

    def received(self, peer: Peer, destination: Destination, arrival: Arrival) -> None:
        if self._tracer is not None:
            self._tracer.received(peer, destination, arrival)

    def settling(self, peer: Peer, destination: Destination | None, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        if self._tracer is not None:
            self._tracer.settling(peer, destination, arrivals, outcome)


class _NoSpan(SendSpan):
    def inject(self, contents: Sequence[PlainContent]) -> None:
        pass

    def end(self, error: BaseException | None) -> None:
        pass


class _TimedSend(SendSpan):
    def __init__(self, span: SendSpan, record: Callable[[int, float, BaseException | None], None]) -> None:
        self._span = span
        self._record = record
        self._count = 0
        self._started = time.perf_counter()

    def inject(self, contents: Sequence[PlainContent]) -> None:
        self._count += len(contents)
        self._span.inject(contents)

    def end(self, error: BaseException | None) -> None:
        self._span.end(error)
        self._record(self._count, time.perf_counter() - self._started, error)
