"""Connection: one link to a provider, the sessions on it, and the background executor that closes what must not be interrupted.

Owns starting, stopping and closing (Jakarta Messaging 6.1), the connection's URL and default, and what happens to inherited
connections after a fork and at exit. Must not know how messages travel. No secret enters a log, repr or error. Rules RA-20, RA-25,
IF-27, IF-37, IF-40. Thread-safe.
"""

from __future__ import annotations

import logging
import threading
import weakref
from _thread import get_ident
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from types import TracebackType
from typing import TypeVar, Unpack

from jmsclient.clock import SYSTEM_CLOCK, Clock, earlier
from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import CloseTimeout, ConfigurationError, ConnectionLostError, IllegalStateError, JmsClientError
from jmsclient.events import emit, logger_of
from jmsclient.jms.core.background_executor import BackgroundExecutor
from jmsclient.jms.core.context import Context
from jmsclient.jms.core.guard import PER_CALL, CloseLimit, Timeout
from jmsclient.jms.receiving.totals import CountersByDestination, ReadAheadTotals
from jmsclient.jms.sending.outgoing import MessageIds
from jmsclient.jms.sending.producer_pool import ProducerPool, RequestArguments, SendArguments
from jmsclient.jms.sending.replies import CHECK_INTERVAL, ReplyQueue, no_reply
from jmsclient.jms.session import Session
from jmsclient.jms.settings.destinations import DestinationSettings
from jmsclient.message import Message
from jmsclient.options import AcknowledgeMode, ConnectionOptions, seconds
from jmsclient.prefetch.buffer import BufferCounters
from jmsclient.settings import read_settings
from jmsclient.system.exit_hooks import at_exit
from jmsclient.system.fork import after_fork, contained
from jmsclient.transport.administration import Administration
from jmsclient.transport.contract import Endpoint
from jmsclient.transport.failover import FailoverUrls
from jmsclient.transport.reconnect.transport import open_link
from jmsclient.transport.registry import parse_places, places_of

S = TypeVar("S", bound=Session)
EXIT_TIMEOUT = 2.0
"""Seconds that closing one forgotten connection may take when the process exits."""
EMBEDDED_SEND_TIMEOUT = 0.01
_live: weakref.WeakSet[Connection] = weakref.WeakSet()
_begun: weakref.WeakSet[Connection] = weakref.WeakSet()
"""Every connection that was begun; also those that a worker lends its handlers, which are not closed at exit."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ConnectionMetadata:
    """Who is at the other end."""

    provider_name: str
    provider_version: str


def connect(
    url: str | None = None,
    *,
    client_id: str | None = None,
    username: str | None = None,
    password: str | Callable[[], str] | None = None,
    start: bool = True,
    request_timeout: float = 30.0,
    options: ConnectionOptions | None = None,
) -> Connection:
    """Connect to a broker.

    Args:
        url: The broker URL, whose scheme selects the backend. Default: JMSCLIENT_URL, then the settings file, then `embedded:`
            with a warning.
        client_id: Identifies the client for durable subscriptions. Only one connection can use it at a time.
        username: The user to authenticate as.
        password: A password, or a function called before each connection attempt. Default for a named user: the setting
            `password`.
        start: If False, no message is delivered until `Connection.start`.
        request_timeout: Seconds to wait for each response from the broker.
        options: Less common settings.

    Returns:
        The open connection.

    Raises:
        ConfigurationError: The URL or an argument is invalid, or the backend is not installed.
        ConnectionLostError: The broker is unreachable.
        RequestTimeoutError: The broker did not respond in time.
        StoreError: The embedded broker's store file is unusable.
    """
    seconds("request_timeout", request_timeout, least=0.001)
    if client_id is not None and not (isinstance(client_id, str) and client_id.strip()):
        raise ConfigurationError(f"client_id={client_id!r}: expected a non-empty string, or None")
    places = parse_places(url or default_url(), username=username, password=password, client_id=client_id)
    connection = Connection(places, start=start, request_timeout=request_timeout, options=options or ConnectionOptions())
    connection.is_fallback = not (url or read_settings()["url"])
    return connection


def default_url() -> str:
    """Where nothing else is said: the setting `url`, or a broker in memory, with a warning: it hears of nobody else's messages."""
    found: str | None = read_settings()["url"]
    if not found:
        logger_of("connection").warning(
            "no URL and no JMSCLIENT_URL: using embedded:, an in-memory broker; messages live in this process only"
        )
    return found or "embedded:"


class Connection(Context):
    """A thread-safe connection to a broker. Get one from `connect`. Leaving its `with` block closes it.

    Attributes:
        exception_listener: A function that is called once in the background, with the error, if the connection fails permanently.
        closed: Whether the connection is closed.
    """

    is_fallback = False
    """Whether no URL was given, so that the broker is the default one in memory (not for applications)."""

    def __init__(self, where: FailoverUrls | Endpoint, *, start: bool, request_timeout: float, options: ConnectionOptions) -> None:
        self._endpoint = places = where if isinstance(where, FailoverUrls) else places_of(where)
        self.destination_settings = DestinationSettings.read()
        self._begin(places.name, places.clock, request_timeout, options, places.client_id)
        try:
            self.transport = self.background.shielded(
                lambda: open_link(
                    places, _LossListener(weakref.ref(self)), deadline=self._request_deadline(), timeout=request_timeout
                )
            )
        except BaseException:
            self.background.stop()
            raise
        self.default_send_timeout = EMBEDDED_SEND_TIMEOUT if places.name == "embedded" else request_timeout
        self._complete = True
        _live.add(self)
        if start:
            self.start()

    def _begin(self, name: str, clock: Clock, request_timeout: float, options: ConnectionOptions, client_id: str | None) -> None:
        """What every connection has before it has a transport."""
        self.options = options
        self.request_timeout = request_timeout
        self.clock = clock
        self.started = False
        self.closed = False
        self.failure = None
        self.exception_listener: Callable[[Exception], object] | None = None
        """Called once, with the error, when the connection fails for good; in the background."""
        self._client_id = client_id
        self._held: tuple[weakref.ref[Session], ...] = ()  # replaced whole, in the background only
        self._tally = CountersByDestination()  # touched in the background only
        self.message_ids = MessageIds()
        self._producers = ProducerPool()
        self._replies: ReplyQueue | None = None
        self._replies_lock = threading.Lock()
        self.background = BackgroundExecutor(name, clock)
        _begun.add(self)

    _complete = False  # nothing to close before it is

    @property
    def _sessions(self) -> tuple[Session, ...]:
        """Sessions that are open and that the application has not forgotten (RA-25)."""
        return tuple(session for held in self._held if (session := held()) is not None)

    def __del__(self) -> None:
        """The application has forgotten the connection (RA-25): leave a note, for which no lock is taken, and the background
        executor closes it."""
        if self._complete and not self.closed:
            self.background.note(self._close_forgotten)

    def _close_forgotten(self) -> None:
        self._end(None)
        self.background.stop()

    def _request_deadline(self) -> float | None:
        return self.clock.deadline(self.request_timeout)

    @property
    def client_id(self) -> str | None:
        """The client id given to `connect`, or None. Setting it raises IllegalStateError."""
        return self._client_id

    @client_id.setter
    def client_id(self, value: str | None) -> None:
        raise IllegalStateError(f"client_id={value!r}: this connection is already open; pass the id to connect(client_id=…)")

    @property
    def metadata(self) -> ConnectionMetadata:
        """The broker's `provider_name` and `provider_version`."""
        peer = self.transport.peer
        return ConnectionMetadata(provider_name=peer.product, provider_version=peer.version)

    @property
    def read_ahead(self) -> ReadAheadTotals:
        """The buffer counters of this connection's consumers, per destination and in total."""
        return self._count() if self.closed else self.background.call(self._count)

    def _count(self) -> ReadAheadTotals:
        consumers = [consumer for session in self._sessions for consumer in session.consumers]
        return self._tally.totals((consumer.destination.address, consumer.intake.counters) for consumer in consumers)

    def consumer_closed(self, address: str, counters: BufferCounters) -> None:
        """See `Context`."""
        self._tally.closed(address, counters)

    @property
    def administration(self) -> Administration:
        """The broker's management API. Raises UnsupportedFeatureError if it has none."""
        self._check_open()
        return self.transport.administration()

    def _check_open(self) -> None:
        if self.failure is not None:
            raise self.failure
        if self.closed:
            raise IllegalStateError("this connection is closed")

    def create_session(self, acknowledge: AcknowledgeMode = AcknowledgeMode.AUTO, *, redelivery_delay: float = 0.0) -> Session:
        """Create a session.

        Args:
            acknowledge: When received messages are acknowledged.
            redelivery_delay: Seconds before messages are redelivered after `recover` or `rollback`.

        Returns:
            The new session.

        Raises:
            UnsupportedFeatureError: The mode is TRANSACTED, and the broker has no transactions or cannot delay a rollback.
            IllegalStateError: The connection is closed.
            ConnectionLostError: The connection is lost.
        """
        return self.open_session(Session, acknowledge, redelivery_delay)

    def open_session(self, kind: type[S], acknowledge: AcknowledgeMode, redelivery_delay: float) -> S:
        """What `create_session` does, with a subclass of Session; for `jmsclient.aio`.

        :meta private:"""
        self._check_open()
        self.transport.ready(self._request_deadline())  # here: the background executor has more to do than to wait for a link
        return self.background.shielded(lambda: self._open(kind, acknowledge, redelivery_delay))

    def _open(self, kind: type[S], acknowledge: AcknowledgeMode, redelivery_delay: float) -> S:
        session = kind(self, acknowledge, redelivery_delay=redelivery_delay)
        self.background.call(lambda: self._hold(weakref.ref(session)))
        return session

    def _hold(self, session: weakref.ref[Session]) -> None:
        self._held = (*self._held, session)

    def delete_temporary(self, destination: Destination) -> None:
        """What `destination.delete()` does: see there. Nothing on a closed connection, for it has gone with that."""
        if self.closed:
            return
        self._check_open()
        self.transport.ready(self._request_deadline())
        self.background.shielded(lambda: self._delete(destination))

    def _delete(self, destination: Destination) -> None:
        session = self.transport.open_session(transacted=False, deadline=self._request_deadline())
        try:
            session.delete_temporary(destination, self._request_deadline())
        finally:
            session.close(self._request_deadline())

    # -- sending without a session ----------------------------------------------------------------------------------

    def send(self, destination: str | Destination, body: object, **arguments: Unpack[SendArguments]) -> str:
        """Send a message and wait for the broker's confirmation. Any number of threads may call this at once.

        Args:
            destination: A queue name, a URI or a destination.
            body: A body or a `Message`.
            **arguments: As for `MessageProducer.send`, such as `properties`, `content_type` and `content_encoding`.

        Returns:
            The message id.

        Raises:
            JmsClientError: As for `MessageProducer.send`.
        """
        self._check_open()
        return self._producers.send(self.create_session, parse_destination(destination), body, arguments, self.request_timeout)

    def request(
        self, destination: str | Destination, body: object, *, timeout: float = 30.0, **arguments: Unpack[RequestArguments]
    ) -> Message:
        """Send a request and wait for its reply. Any number of threads may call this at once.

        Args:
            destination: A queue name, a URI or a destination.
            body: A body or a `Message`.
            timeout: Seconds to wait. A broker that stops responding can extend the wait by the connection's `request_timeout`.
            **arguments: As for `send`. By default the request is non-persistent and expires after `timeout`.

        Returns:
            The first reply whose correlation id is the request's correlation id, message id, or `wm_tag` or `uuid` property.

        Raises:
            RequestTimeoutError: No reply arrived in time.
            ConnectionLostError: The connection was lost. The request is not sent again.
            UnsupportedFeatureError: The broker has no temporary queues.
            JmsClientError: As for `send`.
        """
        seconds("timeout", timeout, least=0.001)
        target, deadline = parse_destination(destination), SYSTEM_CLOCK.monotonic() + timeout
        self._check_open()
        self.transport.ready(self.clock.deadline(timeout))
        replies, inbox = self.open_reply_queue(), SimpleQueue[Message]()
        with replies.expect(body, arguments, timeout, inbox.put) as request:
            replies.sent(request, self._producers.send(self.create_session, target, body, request.arguments, timeout))
            while (left := deadline - SYSTEM_CLOCK.monotonic()) > 0 or not inbox.empty():
                with suppress(Empty):
                    return inbox.get(timeout=max(0.0, min(left, CHECK_INTERVAL)))
                replies.check()
        raise no_reply(target, timeout)

    def open_reply_queue(self) -> ReplyQueue:
        """Return the reply queue, creating it at first use and after a reconnect.

        :meta private:"""
        self._check_open()
        if not self.started:
            raise IllegalStateError("a stopped connection receives no replies; call start() before request()")
        with self._replies_lock:
            if self._replies is None or self._replies.lost:
                if self._replies is not None:
                    self._replies.close()
                self._replies = ReplyQueue(self.create_session)
            return self._replies

    # -- starting and stopping --------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start or resume message delivery. Idempotent.

        Raises:
            IllegalStateError: The connection is closed.
        """
        self._check_open()
        self.started = True
        for session in self._sessions:
            session.adapt()

    def stop(self, timeout: float | None = 30.0) -> None:
        """Pause message delivery until `start`. Buffered messages stay buffered.

        Args:
            timeout: Seconds to wait for running listeners, except the calling one. None waits forever.

        Raises:
            CloseTimeout: A listener is still running. Delivery is paused anyway.
            IllegalStateError: The connection is closed.
        """
        self._check_open()
        self.started = False
        deadline = self.clock.deadline(timeout)
        for session in self._sessions:
            session.stopped(deadline)

    # -- the end ----------------------------------------------------------------------------------------------------

    def close(self, timeout: Timeout = PER_CALL) -> None:
        """Close the connection and its sessions. Idempotent.

        In a signal handler that interrupted one of its sessions, this only schedules the close.

        Args:
            timeout: Seconds for the whole call; None waits forever. By default, each running listener call gets 30 seconds.

        Raises:
            CloseTimeout: The timeout expired. Nothing is lost; call `close` again.
            IllegalStateError: One of the connection's listeners made the call.
        """
        limit = CloseLimit(self.clock, timeout)
        if self.closed:
            return
        me = get_ident()
        sessions = self._sessions
        if any(session.is_dispatcher(me) for session in sessions):
            raise IllegalStateError("a listener cannot close its own connection; close it from another thread")
        if any(session.inside == me for session in sessions):
            for session in sessions:
                if session.inside == me:
                    session.close()  # leaves a note, and lets a receive that waits return
            self.background.note(lambda: sessions[0].in_thread(lambda: self.close(timeout)))
            return
        late: CloseTimeout | None = None
        self._announce_end()
        for session in sessions:
            try:
                session.close(limit.left)
            except CloseTimeout as error:
                late = error
        if late is not None:
            raise late
        limit.got_on()
        self.background.call(lambda: self._end(limit.deadline))
        self.background.stop()

    def _announce_end(self) -> None:
        self.transport.closing()

    def _end(self, deadline: float | None) -> None:
        if self.closed:
            return
        try:
            self.transport.close(earlier(deadline, self._request_deadline()))
        except JmsClientError as error:
            if self.failure is None:
                emit("connection", "close_failed", f"closing {self._endpoint}: {error}", level=logging.WARNING)
        self.started = False
        self.closed = True
        _live.discard(self)

    def discard_taken(self) -> None:
        """The process ends before its listeners have had what was taken for them: name it (RA-16)."""
        for session in self._sessions:
            for consumer in session.consumers:
                consumer.intake.discard_taken()

    def session_closed(self, session: object) -> None:
        """See `Context`."""
        self._held = tuple(held for held in self._held if held() not in (None, session))

    def lost(self, error: Exception) -> None:
        """The link is gone for good. Receives that wait raise it; the exception listener hears of it."""
        if self.closed or self.failure is not None:
            return
        self.failure = error if isinstance(error, JmsClientError) else ConnectionLostError(f"{self._endpoint}: {error}")
        emit("connection", "lost", f"lost {self._endpoint}: {self.failure}", level=logging.ERROR)
        for session in self._sessions:
            session.lost(self.failure)
        self.background.note(self._tell_listener)

    def _tell_listener(self) -> None:
        listener = self.exception_listener
        if listener is not None and self.failure is not None:
            contained(listener, self.failure)

    def after_fork(self) -> None:
        """In a forked child: neither threads nor the link came along."""
        self.started = False
        self.closed = True
        self.failure = IllegalStateError(
            "this connection was opened before a fork and belongs to the parent process; connect again in the child"
        )
        for session in self._sessions:
            session.closed = True
            session.inside = 0

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is not None:
            for session in self._sessions:
                session.retry_in_hand()
        self.close()

    def __repr__(self) -> str:
        state = "closed" if self.closed else "failed" if self.failure else "started" if self.started else "stopped"
        return f"<Connection {self._endpoint} {state}>"


class _LossListener:
    """What the transport calls; it does not keep the connection alive."""

    def __init__(self, connection: weakref.ref[Connection]) -> None:
        self._connection = connection

    def lost(self, error: Exception) -> None:
        connection = self._connection()
        if connection is not None:
            connection.lost(error)


def _after_fork() -> None:
    for connection in list(_begun):
        connection.after_fork()
    for connections in (_begun, _live):
        connections.clear()


def _close_all() -> None:
    for connection in list(_live):
        try:
            connection.close(EXIT_TIMEOUT)
        except JmsClientError as error:
            emit("connection", "close_failed", f"closing at exit: {error}", level=logging.WARNING)
            connection.discard_taken()


after_fork(_after_fork)
at_exit(_close_all)
