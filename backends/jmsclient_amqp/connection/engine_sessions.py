"""Allocates a connection's AMQP sessions: one per user, or a shared one if the broker allows no more.

Also confirms that the broker has processed all earlier frames, by beginning a session and awaiting the response. A broker that
allows only one session is asked for that session's state instead, with a short timeout because it need not respond (AMQP 1.0
sections 2.5.1 and 2.7.4). Runs on the I/O thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from jmsclient_amqp.connection.io_loop import IoLoop
from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.errors import RESOURCE_LIMIT_EXCEEDED, Condition, EngineError
from jmsclient_amqp.engine.session import Session

ECHO_TIMEOUT: Final = 1.0
"""Seconds after which a broker that was asked for the state of a session counts as having answered."""
Callback = Callable[[], None]


class EngineSessions:
    """Begins the engine's sessions of one connection, and shares one where the broker allows no more."""

    def __init__(self, engine: Engine, loop: IoLoop) -> None:
        self.single_session = False
        """The broker allows one session, whatever it says when it opens."""
        self._engine = engine
        self._loop = loop
        self._shared_session: Session | None = None
        self._users: dict[Any, None] = {}  # who shares it
        self._awaiting_echo: deque[Callback] = deque()  # what runs when it has told its state
        self._awaiting_channel: list[Callback] = []  # what waits for a channel to ask on

    @property
    def shared(self) -> bool:
        """The broker allows one session a connection, so that everybody has a part of that."""
        return self.single_session or self._engine.max_sessions == 1

    def begin(self, owner: Any) -> Session:
        """A session whose events `owner` hears. Raises EngineError where the broker allows no more."""
        if self.shared:
            self._users[owner] = None
            return self._ensure_shared_session()
        limit = self._engine.max_sessions - 1  # one is for questions
        if self._engine.session_count >= limit:
            raise EngineError(Condition(RESOURCE_LIMIT_EXCEEDED, f"the broker allows {limit} sessions per connection"))
        session = self._engine.session()
        session.owner = owner
        return session

    def leave(self, owner: Any) -> None:
        """A user of the shared session has ended, and hears nothing of it any more."""
        self._users.pop(owner, None)

    def _ensure_shared_session(self) -> Session:
        if self._shared_session is None or self._shared_session.remote_closed:
            self._shared_session = self._engine.session()
            self._shared_session.owner = self
        return self._shared_session

    def on_event(self) -> None:
        """The shared session has begun, told its state, or ended."""
        if self._awaiting_echo:
            self._awaiting_echo.popleft()()
        for user in tuple(self._users):
            user.on_event()

    def after_round_trip(self, callback: Callback) -> None:
        """Call `callback` when the broker has processed all that was sent before; never, where the connection ends first."""
        if self.shared:
            self._request_echo(callback)
        elif self._engine.session_count < self._engine.max_sessions:
            BarrierSession(self, self._engine.session(), [callback])
        else:
            self._awaiting_channel.append(callback)

    def _request_echo(self, callback: Callback) -> None:
        """Ask for the state of the shared session; where that has not begun, the peer's begin is the answer."""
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
        """A channel is free: ask for all that wait."""
        waiting, self._awaiting_channel = self._awaiting_channel, []
        if waiting:
            BarrierSession(self, self._engine.session(), waiting)


class BarrierSession:
    """The owner of a session that is begun for the sake of the answer."""

    def __init__(self, sessions: EngineSessions, session: Session, callbacks: list[Callback]) -> None:
        self._sessions = sessions
        self._session = session
        self._callbacks = callbacks
        session.owner = self

    def on_event(self) -> None:
        """The broker has answered, or ended it after us."""
        callbacks, self._callbacks = self._callbacks, []
        if not self._session.remote_closed:
            self._session.end()
        for callback in callbacks:
            callback()
        if self._session.fully_closed:
            self._sessions.on_channel_free()
