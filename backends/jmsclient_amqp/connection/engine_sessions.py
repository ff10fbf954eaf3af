"""Allocates a connection's AMQP sessions: one per owner, or a single shared session if the broker allows only one.

An owner is the object that handles a session's events, such as an `AmqpSession` or a receiver.

This module also confirms that the broker has processed all earlier frames, by beginning a session and waiting for the broker's
begin. A broker that allows only one session gets a flow frame with echo instead, with a short timeout because it need not respond
(AMQP 1.0 sections 2.5.1 and 2.7.4). All code here runs on the I/O thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from jmsclient_amqp.connection.io_loop import IoLoop
from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.errors import RESOURCE_LIMIT_EXCEEDED, Condition, NoChannelError
from jmsclient_amqp.engine.session import Session

ECHO_TIMEOUT: Final = 1.0
"""The seconds to wait for the response to a flow frame with echo, before continuing without it."""
SPARE_CHANNELS: Final = 4
"""The channels to leave free for round trips, management requests, queue checks and temporary destinations."""
Callback = Callable[[], None]


class EngineSessions:
    """Begins the engine sessions of one connection, or shares a single session if the broker allows only one."""

    def __init__(self, engine: Engine, loop: IoLoop) -> None:
        self.single_session = False
        """Whether the broker allows only one session, regardless of the channel-max in its open frame."""
        self._engine = engine
        self._loop = loop
        self._shared_session: Session | None = None
        self._owners: dict[Any, None] = {}  # the owners of the shared session
        self._awaiting_echo: deque[Callback] = deque()  # callbacks that wait for the broker to respond on the shared session
        self._awaiting_channel: list[Callback] = []  # callbacks whose round trip needs a free channel

    @property
    def shared(self) -> bool:
        """Whether all owners share one session, because the broker allows only one per connection."""
        return self.single_session or self._engine.max_sessions == 1

    def capacity(self, *, session_per_receiver: bool) -> int | None:
        """Return the value of `Transport.max_sessions`. Any thread may call this after the handshake."""
        if self.shared or self._engine.max_sessions > 0xFFFF:
            return None
        return max(1, (self._engine.max_sessions - SPARE_CHANNELS) // (2 if session_per_receiver else 1))

    def begin(self, owner: Any) -> Session:
        """Return a session whose events go to `owner`. Raises NoChannelError if the broker's session limit is reached."""
        if self.shared:
            self._owners[owner] = None
            return self._ensure_shared_session()
        limit = self._engine.max_sessions - 1  # one channel is reserved for `after_round_trip`
        if self._engine.session_count >= limit:
            raise NoChannelError(Condition(RESOURCE_LIMIT_EXCEEDED, f"the broker allows {limit} sessions per connection"))
        session = self._engine.session()
        session.owner = owner
        return session

    def replace(self, ended: Session, owner: Any) -> Session:
        """Return a session in place of `ended`. It may use the freed channel even while a round trip uses the reserved one."""
        if self.shared or not ended.fully_closed:
            return self.begin(owner)
        session = self._engine.session()
        session.owner = owner
        return session

    def leave(self, owner: Any) -> None:
        """Stop forwarding the shared session's events to `owner`."""
        self._owners.pop(owner, None)

    def _ensure_shared_session(self) -> Session:
        if self._shared_session is None or self._shared_session.remote_closed:
            self._shared_session = self._engine.session()
            self._shared_session.owner = self
        return self._shared_session

    def on_event(self) -> None:
        """Handle the broker's begin, flow or end on the shared session, and forward the event to all its owners."""
        if self._awaiting_echo:
            self._awaiting_echo.popleft()()
        for owner in tuple(self._owners):
            owner.on_event()

    def after_round_trip(self, callback: Callback) -> None:
        """Call `callback` once the broker has processed all frames sent so far. It is never called if the connection ends first."""
        if self.shared:
            self._request_echo(callback)
        elif self._engine.session_count < self._engine.max_sessions:
            BarrierSession(self, self._engine.session(), [callback])
        else:
            self._awaiting_channel.append(callback)

    def _request_echo(self, callback: Callback) -> None:
        """Send a flow frame with echo on the shared session. If the broker has not begun the session yet, wait for its begin."""
        session = self._ensure_shared_session()
        self._awaiting_echo.append(callback)
        if session.remote_open:
            session.flow(echo=True)
            self._loop.call_later(ECHO_TIMEOUT, lambda: self._on_echo_timeout(callback))

    def _on_echo_timeout(self, callback: Callback) -> None:
        if callback in self._awaiting_echo:
            self._awaiting_echo.remove(callback)
            callback()

    def on_channel_free(self) -> None:
        """Start one round trip for all callbacks that were waiting for a free channel."""
        waiting, self._awaiting_channel = self._awaiting_channel, []
        if waiting:
            BarrierSession(self, self._engine.session(), waiting)


class BarrierSession:
    """Owns a short-lived session whose begin frame serves as a round trip to the broker."""

    def __init__(self, sessions: EngineSessions, session: Session, callbacks: list[Callback]) -> None:
        self._sessions = sessions
        self._session = session
        self._callbacks = callbacks
        session.owner = self

    def on_event(self) -> None:
        """Handle an event of the session.

        When the broker's begin arrives, end the session and run the callbacks. When the broker's end arrives, reuse the channel for
        the callbacks that are waiting for a free channel.
        """
        callbacks, self._callbacks = self._callbacks, []
        if not self._session.remote_closed:
            self._session.end()
        for callback in callbacks:
            callback()
        if self._session.fully_closed:
            self._sessions.on_channel_free()
