"""The participants of the state machine: sinks, and pairs of a real object and its counterpart in the reference model."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import dataclass, field

from jmsclient.transport.contract import RELEASE, Arrival
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from jmsclient_embedded.local.session import EmbeddedSession
from jmsclient_embedded.transport import EmbeddedTransport
from tests.support.embedded.reference.broker import ModelSend
from tests.support.embedded.reference.queue import ModelMessage, ModelReceiver, ModelSession


class ModelSink:
    """A sink that records its deliveries.

    On a recall it releases the messages that were not handed over, like the client (IF-20).
    """

    def __init__(self) -> None:
        self.arrivals: list[Arrival] = []
        self.receiver: EmbeddedReceiver | None = None

    def delivered(self, batch: list[Arrival]) -> None:
        self.arrivals += batch

    def recall(self) -> None:
        assert self.receiver is not None
        unseen = [
            arrival for arrival in self.arrivals if not (arrival.settled or arrival.handed_over) and arrival.tag.delivery is arrival
        ]
        self.receiver.settle(unseen, RELEASE)
        self.receiver.request(len(unseen))

    def closed(self, error: Exception | None) -> None:
        raise AssertionError(f"the broker closed a receiver by itself: {error}")


@dataclass(eq=False)
class ReceiverPair:
    """A real receiver and its counterpart in the model."""

    real: EmbeddedReceiver
    sink: ModelSink
    model: ModelReceiver

    def held(self) -> list[ModelMessage]:
        """Return the receiver's unsettled messages in order of arrival."""
        owned = [entry for entry in self.model.queue.in_state("receive") if entry.owner is self.model]
        accepted = self.model.session.accepted
        return sorted(
            (message for message in owned if message not in accepted), key=lambda message: self.sink.arrivals.index(message.arrival)
        )  # type: ignore[arg-type]


@dataclass(eq=False)
class SessionPair:
    """A real session and its counterpart in the model. `busy` is true while one of its sends is blocked by a quota."""

    real: EmbeddedSession
    model: ModelSession
    busy: bool = False


@dataclass(eq=False)
class BlockedSend:
    """A send that is blocked by a quota and runs on its own thread."""

    waiter: ModelSend
    session: SessionPair
    result: Future[None]


@dataclass(eq=False)
class Participants:
    """The connections, sessions, receivers and blocked sends that exist until the next restart."""

    transports: list[EmbeddedTransport] = field(default_factory=list)
    sessions: list[SessionPair] = field(default_factory=list)
    receivers: list[ReceiverPair] = field(default_factory=list)
    blocked: list[BlockedSend] = field(default_factory=list)


class IdSink:
    """A sink that records only message ids, for browsers and for receivers that are expected to be rejected."""

    def __init__(self) -> None:
        self.ids: list[str | None] = []

    def delivered(self, batch: list[Arrival]) -> None:
        self.ids += [arrival.content.message_id for arrival in batch]

    def recall(self) -> None:
        pass

    def closed(self, error: Exception | None) -> None:
        raise AssertionError(f"closed by the broker: {error}")
