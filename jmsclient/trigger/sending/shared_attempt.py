"""The attempts of several backlogs of one destination, which one thread makes at once on sessions that are already open."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.jms.sending.shared_sessions import SEND_TIMEOUT, PooledSession, SharedSessions
from jmsclient.message import PlainContent
from jmsclient.transport.shared_send import SharedSend, SharingSender
from jmsclient.trigger.sending.send_watch import SendWatch


class SharedAttempt:
    """Gives each send one of `user`'s free sessions. It opens none, so it needs no more sessions than separate attempts."""

    def __init__(self, sessions: SharedSessions, user: object, watch: SendWatch, destination: Destination) -> None:
        self._pool = sessions
        self._user = user
        self._watch = watch
        self._destination = destination
        self._sessions: list[PooledSession] = []
        self.sends: list[SharedSend] = []

    @property
    def is_at_limit(self) -> bool:
        """Whether the broker is short of sessions."""
        return self._sessions[0].inner.is_at_limit

    def add(self, contents: Sequence[PlainContent]) -> bool:
        """Add a send without blocking. Return False if it needs an attempt of its own. After a success, `run` must follow."""
        if (session := self._pool.borrow_free(self._user, self._destination)) is None:
            return False
        sender = session.senders.sender(self._destination)
        send = None
        with suppress(JmsClientError):  # the attempt of its own meets the same error, and reports it
            send = sender.share(contents) if isinstance(sender, SharingSender) else None
        if send is None or (self.sends and send.connection is not self.sends[0].connection):
            session.give_back(None)
            return False
        self._sessions.append(session)
        self.sends.append(send)
        return True

    def run(self, is_wanted: Callable[[], bool]) -> None:
        """Make the sends, which then have their outcomes, and return the sessions."""
        sends = self.sends
        try:
            with suppress(JmsClientError), self._watch.attempt(self._destination.address):
                sends[0].run_together(sends, is_wanted, SEND_TIMEOUT)
                if error := next((send.error for send in sends if send.error is not None), None):
                    raise error
        finally:
            for session, send in zip(self._sessions, sends, strict=True):
                session.give_back(send.error)
