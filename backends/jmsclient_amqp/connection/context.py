"""The state that a connection's sessions and links share: I/O thread, clock, engine, broker profile and pending requests.

Sessions and links depend on this instead of the transport, and links see their session only as a `LinkSession`. Members that belong to
the I/O thread are marked.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, Protocol

from jmsclient.clock import Clock
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.destination import Destination, Queue
from jmsclient.errors import ConnectionLostError, IllegalStateError, JmsClientError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Peer, ReceiverSpec
from jmsclient_amqp.codec.layout_cache import LayoutCache
from jmsclient_amqp.connection.engine_sessions import EngineSessions
from jmsclient_amqp.connection.errors import attach_interrupted, is_unrelated_to_attach
from jmsclient_amqp.connection.io_loop import IoLoop
from jmsclient_amqp.connection.link_names import LinkNames
from jmsclient_amqp.connection.settings import Settings
from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.delivery_states import DeliveryState
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.session import Session
from jmsclient_amqp.products.profiles import ProductProfile


class AmqpContext:
    """One connection, as far as its sessions and links have to know it."""

    loop: IoLoop
    sessions: EngineSessions
    peer: Peer
    """Who the peer is. This and the next two are known once the peer has opened the connection."""
    product: ProductProfile
    capabilities: Capabilities
    dead_letter_queue: Callable[[ReceiverSpec, str], str | None]
    """Looks up where a receiver's rejected messages go; see `DeadLetterRoutes.queue_for`."""
    queues: QueueDeclarer | None = None
    """Where the broker makes none by itself: links ask it before they attach."""

    def __init__(self, settings: Settings, clock: Clock, engine: Engine, *, has_client_id: bool) -> None:
        self.settings = settings
        self.clock = clock
        self.engine = engine
        self.container = engine.local_open.container_id
        self.has_client_id = has_client_id
        self.closing = False
        """The connection was closed by its user, or is about to be."""
        self.unreceivable: dict[object, str] = {}
        """Per link, the first message that it had to leave on its queue, and why. Other threads read a copy."""
        self.layout_cache = LayoutCache()  # these five belong to the I/O thread
        self.link_names = LinkNames(has_client_id=has_client_id)
        self._pending: set[SignalSafeFuture[Any]] = set()
        self._pending_attaches: dict[SignalSafeFuture[Any], tuple[LinkSession, str]] = {}  # of these: in which session, and what
        self._link_numbers = itertools.count(1)
        self._message_numbers = itertools.count(1)

    def bind_loop(self, loop: IoLoop) -> None:
        """The connection's I/O thread is about to start: sessions can be begun on it from now on."""
        self.loop = loop
        self.sessions = EngineSessions(self.engine, loop)

    # -- any thread -------------------------------------------------------------------------------------------------

    def next_message_id(self) -> str:
        """A message id for a message that was sent without one."""
        return f"ID:{self.container}-{next(self._message_numbers)}"

    @property
    def dead(self) -> bool:
        """Nothing goes out any more."""
        return self.loop.error is not None

    def check_open(self) -> None:
        """Raises ConnectionLostError where the link is gone, IllegalStateError where it was closed."""
        if self.closing:
            raise IllegalStateError("this transport is closed")
        if self.dead:
            raise self.lost_error()

    def lost_error(self) -> JmsClientError:
        """A fresh error saying why this connection is dead."""
        error = self.loop.error
        if isinstance(error, ConnectionLostError):
            return ConnectionLostError(str(error))
        return ConnectionLostError(f"the connection to {self.settings.peer} was lost: {error}")

    # -- on the I/O thread ------------------------------------------------------------------------------------------

    def track(self, future: SignalSafeFuture[Any]) -> SignalSafeFuture[Any]:
        """Remember an answer that somebody waits for: it fails when the connection ends, unless it was given before."""
        self._pending.add(future)
        return future

    def track_attach(self, future: SignalSafeFuture[Any], session: LinkSession, description: str) -> SignalSafeFuture[Any]:
        """Remember an answer, as `awaited` does, where the peer is to attach something."""
        self._pending_attaches[future] = session, description
        return self.track(future)

    def untrack(self, future: SignalSafeFuture[Any]) -> None:
        """Forget an answer that was given, or that nobody waits for any more."""
        self._pending.discard(future)
        self._pending_attaches.pop(future, None)

    def fail_attaches(self, condition: Condition | None, error: JmsClientError, session: LinkSession | None = None) -> None:
        """The peer has ended the connection, or that session, with `error`: whoever waits for an attach there hears whether that may
        be why."""
        if condition is None or is_unrelated_to_attach(condition):
            return
        attaches = {
            future: description
            for future, (attach_session, description) in self._pending_attaches.items()
            if session in (None, attach_session)
        }
        for future, description in attaches.items():
            self.untrack(future)
            future.fail(attach_interrupted(description, condition, error, only_attach=len(attaches) == 1))

    def fail_pending(self, error: Exception) -> None:
        """The connection has ended: whoever waits for an answer hears so."""
        pending, self._pending = self._pending, set()
        for future in pending:
            future.fail(error)

    def barrier(self, future: SignalSafeFuture[None], _: Any = None) -> None:
        """Give the answer when the peer has processed all that was sent before."""
        self.track(future)
        self.sessions.after_round_trip(lambda: self._complete_barrier(future))

    def _complete_barrier(self, future: SignalSafeFuture[None]) -> None:
        self.untrack(future)
        future.set_result(None)

    def link_name(self, purpose: str) -> str:
        """A name that no other link of this container has."""
        return f"{self.container}-{purpose}-{next(self._link_numbers)}"


@dataclass(frozen=True, kw_only=True, slots=True)
class SourceQueue:
    """The queue that a receiver attaches to. The defaults are the safe assumptions for one that could not be inspected."""

    address: str
    type: str | None = None
    dead_letters: Queue
    may_drop_released: bool = True
    hold_limit: float | None = None


class QueueDeclarer(Protocol):
    """The queues of a broker that makes none by itself. Each call waits for the broker until `deadline`."""

    def declare_for_sender(self, destination: Destination, deadline: float | None) -> None:
        """See that there is a queue to send to."""

    def declare_for_receiver(self, spec: ReceiverSpec, deadline: float | None) -> SourceQueue:
        """Declare and bind the queue of a receiver as necessary."""

    def unsubscribe(self, name: str, deadline: float | None) -> None:
        """Delete the queue of a durable subscription."""

    def create_temporary(self, kind: Literal["queue", "topic"], deadline: float | None) -> Destination:
        """Make one of this connection's own."""

    def delete_temporary(self, destination: Destination, deadline: float | None) -> None:
        """Delete a temporary destination of this connection."""


class LinkTransaction(Protocol):
    """What links know of the transaction that their messages belong to (I/O thread)."""

    rollback_error: JmsClientError | None

    @property
    def open(self) -> bool:
        """Whether something was sent or accepted in the transaction."""

    @property
    def accept(self) -> DeliveryState:
        """The state that accepts a delivery within the transaction."""

    @property
    def transfer_state(self) -> DeliveryState | None:
        """The state that a message carries which is sent within the transaction."""

    def when_declared(self, callback: Callable[[], None]) -> None:
        """Call `callback` now, or as soon as the transaction has its id."""

    def before_discharge(self, callback: Callable[[DeliveryState | None], None]) -> None:
        """Call `callback` right before the transaction is committed, with the state that accepts within it, or undone, with None."""


class SessionMember(Protocol):
    """What takes part in a session: a receiver, a sender, or what else has a link."""

    def on_event(self) -> None:
        """Something has happened to its link (I/O thread)."""

    def lost(self, error: JmsClientError) -> None:
        """The session or the connection has ended (I/O thread)."""


class LinkSession(Protocol):
    """What a link knows of its session."""

    handle: Session
    """The engine's; another one after a broker has refused something by ending it."""

    @property
    def transaction(self) -> LinkTransaction | None:
        """The transaction of a transacted session; None in any other."""

    def check_open(self) -> None:
        """Raises ConnectionLostError where the link or the session is gone, IllegalStateError where it was closed."""

    def add_member(self, member: Any) -> None:
        """A link opens in the session, and hears of its events and its end from now on (I/O thread)."""

    def remove_member(self, member: Any) -> None:
        """A link is gone, and the session need not tell it anything any more (I/O thread)."""
