"""A receiver that is reopened after each reconnect.

Each arrival refers to the backend receiver that delivered it. Once that connection is lost, settling the arrival does nothing
and can never settle another message. Rules IF-17, IF-27.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Protocol, cast

from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import ConnectionLostError
from jmsclient.events import emit
from jmsclient.transport.contract import Arrival, Outcome, Receiver, ReceiverSpec, Sink, TransportSession

if TYPE_CHECKING:
    from jmsclient.transport.reconnect.session import ReconnectingSession


class RenewableSink(Sink, Protocol):
    """A sink that goes on when its receiver is opened again. Others hear `closed` when the link is lost."""

    ended: bool
    """Wants nothing any more: its receiver is not opened again."""

    def renewed(self) -> None:
        """`receiver.present` is another one, or none: nothing that was asked for will come, and what is kept has gone back. Any
        thread. Returns quickly. Never raises. Saying it twice does no harm."""


class GenerationSink:
    """The sink of one generation. What is delivered goes straight to the sink behind."""

    def __init__(self, receiver: ReconnectingReceiver, sink: Sink) -> None:
        self._receiver = receiver
        self.over = False
        """The peer has closed the receiver; `error` says why."""
        self.error: Exception | None = None
        self.delivered = sink.delivered
        self.recall = sink.recall

    def closed(self, error: Exception | None) -> None:
        self.error, self.over = error, True
        self._receiver.closed_by_peer(self)


class ReconnectingReceiver(Receiver):
    """Delegates to the backend receiver of the current connection. Thread-safe."""

    def __init__(self, session: ReconnectingSession, spec: ReceiverSpec, sink: Sink) -> None:
        self.spec = spec
        self.sink = sink
        self.inner: Receiver | None = None
        """Read without, written under the link's lock; so is `inflow`."""
        self.inflow: GenerationSink | None = None
        self.pauses = session.link.pauses()
        """The pauses before the tries to open the receiver again, where the peer has closed it and the link lives."""
        self._session = session

    @property
    def present(self) -> Receiver | None:
        return self.inner

    @property
    def read_ahead_note(self) -> str:  # type: ignore[override]
        inner = self.inner
        return "" if inner is None else inner.read_ahead_note

    @property
    def lasting(self) -> bool:
        """Whether the sink can go on when its receiver is opened again."""
        return hasattr(self.sink, "renewed")

    def open(self, session: TransportSession, deadline: float | None) -> tuple[Receiver, GenerationSink]:
        """Open a receiver in that session of the backend's; what it delivers goes to the same sink."""
        inflow = GenerationSink(self, self.sink)
        inner = session.open_receiver(self.spec, inflow, deadline)
        if inner.resume_state is not None:
            self.spec = replace(self.spec, resume=inner.resume_state)
        return inner, inflow

    def enter(self, inner: Receiver, inflow: GenerationSink) -> None:
        """Have this receiver stand for `inner` from now on; under the lock."""
        self.inner, self.inflow = inner, inflow
        self.pauses.opened(self._session.link.clock.monotonic())
        self.default_read_ahead = inner.default_read_ahead
        self.error_destination = inner.error_destination
        self.may_drop_released = inner.may_drop_released
        self.release_counts = inner.release_counts
        self.redelivery_delay = inner.redelivery_delay

    def tell(self, error: Exception | None) -> None:
        """Tell the sink that its receiver is another one now; `error` where there is none."""
        if self.lasting:
            cast("RenewableSink", self.sink).renewed()
        elif error is not None:
            self.sink.closed(error)

    def refused(self, error: Exception) -> None:
        """The provider does not open the receiver again: its consumer ends with `error`."""
        with self._session.link.lock:
            self._session.forget(self)
        self._end(error)

    def _end(self, error: Exception | None) -> None:
        """The consumer is told, and so is the log: one with a listener makes no call that could raise the error."""
        if self.lasting:
            text = f"the consumer of {self.spec.destination.address} has ended: {error or 'the broker closed it'}"
            emit("connection", "receiver_refused", text, level=logging.ERROR)
        self.sink.closed(error)

    def entered(self) -> None:
        """The new receiver is in place. The peer may have closed it before it was, which is dealt with now."""
        inflow = self.inflow
        if inflow is not None and inflow.over:
            self.closed_by_peer(inflow)

    def closed_by_peer(self, inflow: GenerationSink) -> None:
        """The peer has closed the receiver: it is opened again, unless the peer's error says that it must not be. What an earlier
        receiver hears is ignored."""
        error, link = inflow.error, self._session.link
        again = self.lasting and (error is None or isinstance(error, ConnectionLostError))
        with link.lock:
            if self.inflow is not inflow or link.over is not None:
                return
            self.inner = self.inflow = None
            if not again:
                self._session.forget(self)
        if again:
            self.tell(None)
            link.repair(self, error)
        else:
            self._end(error)

    def is_missing(self) -> bool:
        """Whether the receiver's session has a link, and the receiver is not open there."""
        return self.inner is None and self._session.inner is not None and self in self._session.receivers

    def reopen(self, deadline: float | None) -> None:
        """Open the receiver again on the present link. Raises as `TransportSession.open_receiver`."""
        session = self._session
        on = session.inner
        if on is None:
            return
        try:
            with session.link.opening_gate.enter(deadline):
                inner, inflow = self.open(on, deadline)
        except ConnectionLostError as error:
            if not session.changes(on, deadline):
                session.link.distrust(session, on, error)
            raise
        with session.link.lock:
            wanted = self.is_missing() and session.inner is on
            if wanted:
                self.enter(inner, inflow)
        if wanted:
            self.tell(None)
            self.entered()
        else:
            inner.close(deadline)

    # -- the contract -----------------------------------------------------------------------------------------------

    def request(self, count: int) -> None:
        inner = self.inner
        if inner is not None:
            inner.request(count)

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        for arrival in arrivals:  # of whatever generation
            arrival.receiver.settle((arrival,), outcome)

    def handing_over(self, arrivals: Sequence[Arrival]) -> None:
        for arrival in arrivals:
            arrival.receiver.handing_over((arrival,))

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[None]:
        inner, link = self.inner, self._session.link
        if inner is not None:
            yield from as_steps(inner.drain, deadline)
        elif link.over is not None:
            raise link.over_error()

    def close(self, deadline: float | None) -> None:
        with self._session.link.lock:
            inner, self.inner = self.inner, None
            self._session.forget(self)
        if inner is not None:
            with suppress(ConnectionLostError):
                inner.close(deadline)
