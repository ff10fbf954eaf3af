"""The participants of the state machine: sinks, and pairs of a real object and its counterpart in the reference model."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import dataclass, field

from jmsclient.transport.contract import RELEASE, Arrival
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from jmsclient_embedded.local.session import EmbeddedSession
from jmsclient_embedded.transport import EmbeddedTransport
from tests.support.embedded.reference.broker import Waiter
from tests.support.embedded.reference.place import Message, Session, Taker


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
        unseen = [one for one in self.arrivals if not (one.settled or one.handed_over) and one.tag.delivery is one]
        self.receiver.settle(unseen, RELEASE)
        self.receiver.request(len(unseen))

    def closed(self, error: Exception | None) -> None:
        raise AssertionError(f"the broker closed a receiver by itself: {error}")


@dataclass(eq=False)
class Reader:
    """A real receiver and its counterpart in the model."""

    real: EmbeddedReceiver
    sink: ModelSink
    taker: Taker

    def held(self) -> list[Message]:
        """Return the receiver's unsettled messages in order of arrival."""
        mine = [one for one in self.taker.place.in_state("receive") if one.owner is self.taker]
        accepted = self.taker.session.accepted
        return sorted((one for one in mine if one not in accepted), key=lambda one: self.sink.arrivals.index(one.arrival))  # type: ignore[arg-type]


@dataclass(eq=False)
class Actor:
    """A real session and its counterpart in the model. `busy` is true while one of its sends is blocked by a quota."""

    real: EmbeddedSession
    model: Session
    busy: bool = False


@dataclass(eq=False)
class Blocked:
    """A send that is blocked by a quota and runs on its own thread."""

    waiter: Waiter
    actor: Actor
    result: Future[None]


@dataclass(eq=False)
class Cast:
    """The connections, sessions, receivers and blocked sends that exist until the next restart."""

    transports: list[EmbeddedTransport] = field(default_factory=list)
    actors: list[Actor] = field(default_factory=list)
    readers: list[Reader] = field(default_factory=list)
    blocked: list[Blocked] = field(default_factory=list)


class LookingSink:
    """A sink that records only message ids, for browsers and for receivers that are expected to be rejected."""

    def __init__(self) -> None:
        self.ids: list[str | None] = []

    def delivered(self, batch: list[Arrival]) -> None:
        self.ids += [one.content.message_id for one in batch]

    def recall(self) -> None:
        pass

    def closed(self, error: Exception | None) -> None:
        raise AssertionError(f"closed by the broker: {error}")
