"""Opens the JMS sessions of one connection, within a limit that is unknown until the broker refuses a session.

A sender or a consumer needs one *required* session to work at all. Further sessions are *extra*, because they only add concurrency.
While extra sessions exist, one more session is held in reserve. Otherwise handlers could occupy every session and then wait for a
session to send with.

At the limit, unused sessions are closed to make room. A request for an extra session closes only unused extra sessions. A request
for a required session can also close the unused session of a sender.

Many clients throw a plain JMSException both at a limit and on a lost connection. `SessionSupply._cause_of` tells them apart.
"""

from __future__ import annotations

import logging
import re
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Any, Protocol

import jpype

from jmsclient.errors import ConnectionLostError, JmsClientError, ResourceAllocationError
from jmsclient.events import emit
from jmsclient.transport.contract import Endpoint

RETRY_INTERVAL = 10.0
"""The seconds to wait before requesting another extra session after the broker refused a session.

The wait ends early if an extra session is closed.
"""
SHARE_INTERVAL = 1.0
"""The seconds between a consumer's requests for an extra session while the broker's limit is reached.

While a consumer is waiting, other consumers close the extra sessions that they have not used for this long.
"""
WAIT_TIMEOUT = 10.0
"""The seconds that a request for a required session waits for an extra session to close."""
WAIT_INTERVAL = 0.1
_TIMEOUT = re.compile(r"(?i)timed? ?out")
_NUMBERED_WORD = re.compile(r"\S*\d\S*")
"""A count, an id or a port, which can differ between refusals of the same kind."""

Shrink = Callable[[], object]
"""A callback that makes a receiver close its unused extra sessions.

It does not block. `SessionSupply` also uses it as the key under which it counts that receiver's extra sessions.
"""


class _Cause(Enum):
    """The reason why a session did not open."""

    LIMIT = auto()
    LOSS = auto()
    UNKNOWN = auto()
    """Either of the two. The connection saves sessions as at a limit, but nothing shows that it works."""


class SessionSource(Protocol):
    """The part of `JvmContext` that `SessionSupply` uses."""

    endpoint: Endpoint
    failure: str | None
    has_transactions: bool
    receive_mode: int

    def create_session(self, mode: int) -> Any: ...
    def create_answered_session(self, mode: int) -> Any: ...
    def translate(self, error: Exception, default: type[JmsClientError] = ...) -> JmsClientError: ...
    def is_lost_connection(self, error: Any) -> bool: ...
    def check(self) -> None: ...


class SessionSupply:
    """Opens and counts a connection's sessions. Thread-safe. The methods may call Java, but the properties do not."""

    def __init__(self, context: SessionSource) -> None:
        self._context = context
        self._lock = threading.RLock()  # guards the attributes below, and calls on the reserve session
        self._reserve: Any = None
        self._extras: Counter[Shrink] = Counter()
        self._waiting: dict[int, bool] = {}
        """The ids of the threads that wait for a required session. Each maps to whether that thread must leave the reserve session
        open.
        """
        self._retry_at = 0.0
        self._has_capacity = False
        """Whether an extra session was closed since the last refusal."""
        self._contended_until = 0.0
        self.has_met_limit = False
        """Whether the broker has refused a session of this connection."""
        self._refusals: frozenset[str] = frozenset()
        """The wordings of the refusals so far."""
        self._proven_limits: frozenset[str] = frozenset()
        """Those of `_refusals` after which a session has opened. A later loss has another wording."""
        self._has_warned = False
        self.senders: set[Callable[[], bool]] = set()
        """One callback per sender. Each starts closing the sender's session if it is unused, and returns whether it was unused."""

    @property
    def has_shortage(self) -> bool:
        """Whether sessions are so scarce that an extra session should be closed instead of reused. Does not call Java."""
        return bool(self._waiting or (self._extras and self._reserve is None))

    @property
    def is_contended(self) -> bool:
        """Whether a consumer is waiting for an extra session. Does not call Java."""
        return time.monotonic() < self._contended_until

    def open(self, mode: int, *, is_for_receiving: bool = False, is_answered: bool = False) -> Any:
        """Open a session that a sender or consumer requires, closing an extra session if necessary.

        For a consumer, the reserve session is closed to make room only as a last resort. Handlers may need that room to send,
        before they can finish and free their own sessions. Raises ResourceAllocationError at the limit, or a Java exception.
        """
        reserved_until = time.monotonic() + (WAIT_TIMEOUT / 2 if is_for_receiving else 0.0)
        deadline = time.monotonic() + WAIT_TIMEOUT
        is_freeing_capacity = True
        create = partial(self._create, mode, is_answered=is_answered)
        try:
            while True:
                keeps_reserve = time.monotonic() < reserved_until
                try:
                    session = self._create_beside_reserve(create) if keeps_reserve else create()
                    if session is not None:
                        return session
                except jpype.JException as error:
                    if (cause := self._cause_of(error)) is _Cause.LOSS:
                        raise
                    self.has_met_limit = True
                    # Another session may have closed since the broker's refusal, so retry once even if `_free_capacity` finds
                    # nothing to close.
                    was_freeing_capacity, is_freeing_capacity = is_freeing_capacity, self._free_capacity(keeps_reserve)
                    if not (was_freeing_capacity or is_freeing_capacity) or time.monotonic() > deadline:
                        if cause is _Cause.UNKNOWN:
                            raise
                        raise self._context.translate(error, ResourceAllocationError) from None
                time.sleep(WAIT_INTERVAL)
                self._context.check()
        finally:
            self._waiting.pop(threading.get_ident(), None)

    def proves_connection(self) -> bool:
        """Return whether a session opens, or is refused by a limit."""
        return self._probe() in (None, _Cause.LIMIT)

    def proves_loss(self) -> bool:
        """Return whether a session fails to open, and no limit can be the reason."""
        return self._probe() is _Cause.LOSS

    def _probe(self) -> _Cause | None:
        try:
            self._create(self._context.receive_mode).close()
        except jpype.JException as error:
            return self._cause_of(error)
        return None

    def _create(self, mode: int, *, is_answered: bool = False) -> Any:
        earlier_refusals = self._refusals  # a request from before a refusal may also be from before a loss
        session = self._context.create_answered_session(mode) if is_answered else self._context.create_session(mode)
        if earlier_refusals - self._proven_limits:
            with self._lock:
                self._proven_limits |= earlier_refusals
        return session

    def _create_beside_reserve(self, create: Callable[[], Any]) -> Any:
        """Create a session without closing the reserve session. Return None while a sender is waiting for a session."""
        with self._lock:
            if False in self._waiting.copy().values():
                return None
            if self._extras:
                self._fill_reserve()
                return create()
        return create()

    def open_extra(self, holder: Shrink, *, is_needed: bool = True, is_answered: bool = False) -> Any:
        """Open an extra session for receiving, or return None at the limit. Call `extra_closed` after closing the session.

        `is_needed` is False if every handler can be kept busy without the session. Its refusal then has no consequences.
        """
        create = partial(self._create, is_answered=is_answered)
        if (session := self._open_extra(create, holder, is_needed)) is None and is_needed:
            self._contended_until = time.monotonic() + 2 * SHARE_INTERVAL
            self._request_shrink()
        return session

    def _request_shrink(self) -> bool:
        """Request that all receivers close their unused extra sessions. Return False if there are no extra sessions."""
        with self._lock:
            holders = tuple(self._extras)
        for shrink in holders:
            shrink()
        return bool(holders)

    def _open_extra(self, create: Callable[[int], Any], holder: Shrink, is_needed: bool) -> Any:
        with self._lock:
            if self._waiting or (time.monotonic() < self._retry_at and not self._has_capacity):
                return None
            try:
                self._fill_reserve()
                session = create(self._context.receive_mode)
            except jpype.JException as error:
                self._on_refusal(error, is_needed)
                return None
            else:
                self._extras[holder] += 1
            finally:
                if not self._extras:
                    self._close_reserve()
        return session

    def extra_closed(self, holder: Shrink, count: int = 1) -> None:
        """Record that extra sessions were closed."""
        with self._lock:
            self._extras -= Counter({holder: count})
            self._has_capacity |= count > 0 and not self.has_shortage
            if not self._extras:
                self._close_reserve()
            elif not self._waiting:
                with suppress(jpype.JException):
                    self._fill_reserve()

    def _cause_of(self, error: Any) -> _Cause:
        """Judge an exception of `createSession`. Unless it names a limit, only an answer from the broker shows that it is one.

        That answer is the reserve session's, or a session that has opened since this very refusal first occurred. For a while, it
        even outweighs an error that names a loss, because a new session of IBM MQ may need its own socket.
        """
        named = self._context.translate(error, JmsClientError)
        if isinstance(named, ResourceAllocationError):
            return _Cause.LIMIT
        if self._context.is_lost_connection(error) or _is_timeout(named):
            return _Cause.LOSS
        wording = _NUMBERED_WORD.sub("", str(named))
        with self._lock:
            self._refusals |= {wording}
            if self._reserve is not None:
                return _Cause.LIMIT if self._reserve_answers() else _Cause.LOSS
            is_proven = wording in self._proven_limits
            if isinstance(named, ConnectionLostError):
                return _Cause.LIMIT if is_proven and time.monotonic() < self._retry_at else _Cause.LOSS
        return _Cause.LIMIT if is_proven else _Cause.UNKNOWN

    def _reserve_answers(self) -> bool:
        try:
            (self._reserve.commit if self._context.has_transactions else self._reserve.recover)()
        except jpype.JException:
            return False
        return True

    def _free_capacity(self, keeps_reserve: bool) -> bool:
        """Make room for a required session. Return False if there is no extra session and no unused session of a sender.

        Close the reserve session unless `keeps_reserve` is set. Then request that the receivers close their unused extra sessions.
        Also request that a sender close its unused session, unless a consumer can wait for an extra session instead.
        """
        with self._lock:
            self._waiting[threading.get_ident()] = keeps_reserve
            self._has_capacity = False
            if self._reserve is not None and not keeps_reserve:
                self._close_reserve()
                self._retry_at = time.monotonic() + RETRY_INTERVAL
        has_extras = self._request_shrink()
        # The handlers that hold the extra sessions may all be waiting for this sender.
        return (has_extras and keeps_reserve) or any(close() for close in self.senders.copy()) or has_extras

    def _on_refusal(self, error: Any, is_needed: bool) -> None:
        reason = self._context.translate(error)
        if self._cause_of(error) is _Cause.LOSS:
            raise ConnectionLostError(str(reason)) from None
        self.has_met_limit = True
        self._retry_at, self._has_capacity = time.monotonic() + RETRY_INTERVAL, False
        if is_needed and not self._has_warned and self._context.failure is None:
            self._has_warned = True
            text = (
                f"{self._context.endpoint} refused a further session, so fewer messages are processed at once; "
                f"raise the broker's limit, or lower concurrency: {reason}"
            )
            emit("connection", "session_limit", text, level=logging.WARNING)

    def _fill_reserve(self) -> None:
        if self._reserve is None:
            self._reserve = self._create(self._context.receive_mode)

    def _close_reserve(self) -> None:
        reserve, self._reserve = self._reserve, None
        if reserve is not None:
            with suppress(jpype.JException):
                reserve.close()


def _is_timeout(error: JmsClientError) -> bool:
    """Return whether the broker has not answered at all. If the error's text is a summary, its note has the Java causes."""
    return any(map(_TIMEOUT.search, getattr(error, "__notes__", None) or [str(error)]))
