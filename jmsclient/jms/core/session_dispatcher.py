"""The thread that calls a session's listeners, one message at a time (Jakarta Messaging 6.2.5, 6.2.12).

Rules RA-12, RA-18, RA-24, IF-12, IF-17.
"""

from __future__ import annotations

import logging
import threading
from _thread import get_ident

from jmsclient.clock import SystemWakeup, Wakeup
from jmsclient.errors import CloseTimeout, JmsClientError
from jmsclient.events import emit
from jmsclient.jms.core.closing import POLL_INTERVAL
from jmsclient.jms.core.session_consumers import SessionConsumers
from jmsclient.jms.core.session_resources import SessionResources

PAUSE_AFTER_ERROR = 1.0
"""Seconds that the dispatcher waits before it retries after an error from the broker."""


class SessionDispatcher:
    """Starts the listener thread and runs its loop. The thread ends when the session closes."""

    def __init__(self, session: SessionResources, consumers: SessionConsumers) -> None:
        self._session = session
        self._guard = session.guard
        self._consumers = consumers

    def start(self, core: object) -> None:
        """Start the dispatcher thread, unless it was started before. The thread keeps the session's `core` from being collected."""
        guard = self._guard
        if guard.dispatcher is None and not guard.closed:
            self._session.wakeup.listener_wakeup = wakeup = self._session.clock.wakeup()
            thread = threading.Thread(target=self._run, args=(wakeup, core), name=f"jmsclient-listener-{id(core):x}", daemon=True)
            guard.dispatcher = thread  # set before the thread starts, because a listener may call `is_dispatcher` at once
            thread.start()

    def set_ownership(self, *, owns: bool) -> None:
        """Reserve the session for the dispatcher, or return it to the application."""
        guard = self._guard
        guard.owner = guard.dispatcher.ident or 0 if owns and guard.dispatcher is not None else 0
        self._session.wakeup.wake()
        pause = SystemWakeup()
        # Wait until the dispatcher has taken its message and released the `SessionGuard`. Otherwise the application's next call on
        # the session could fail because the session is busy.
        while guard.dispatcher_taking and not guard.owner:
            pause.wait(POLL_INTERVAL)

    def wait_for_listener(self, deadline: float | None) -> None:
        """Wait until the running listener returns, unless the caller is that listener. Raises CloseTimeout at the deadline."""
        guard = self._guard
        pause = SystemWakeup()
        while guard.serving is not None and not guard.is_dispatcher(get_ident()):
            remaining = self._session.clock.remaining(deadline)
            if remaining is not None and remaining <= 0:
                raise CloseTimeout("stop: a listener is still running", listener_running=True)
            pause.wait(POLL_INTERVAL)

    def join(self, deadline: float | None) -> None:
        """Wait until the thread of a closed session has ended, or until the deadline."""
        if self._guard.dispatcher is not None:
            self._guard.dispatcher.join(self._session.clock.remaining(deadline))

    def _run(self, wakeup: Wakeup, _core: object) -> None:
        guard = self._guard
        context = self._session.context
        pause = SystemWakeup()
        thread_id = get_ident()
        while not guard.closed:
            if not context.started or guard.owner != thread_id:
                wakeup.wait()
            elif guard.active_thread:  # the application is still in a call that began before the listener was set
                pause.wait(POLL_INTERVAL)
            else:
                try:
                    if not self._dispatch_round():
                        wakeup.wait()
                except JmsClientError as error:
                    if guard.closed or guard.failed:
                        return
                    emit("session", "dispatch_failed", f"{type(error).__name__}: {error}", level=logging.ERROR)
                    pause.wait(PAUSE_AFTER_ERROR)

    def _dispatch_round(self) -> bool:
        """Dispatch one message from each consumer with a listener. Return False if none has a message."""
        listening = [consumer for consumer in self._consumers if consumer.listening]
        empty_consumers = [consumer for consumer in listening if not consumer.dispatch()]
        if len(empty_consumers) < len(listening):
            for consumer in empty_consumers:
                if consumer.feed.starved:  # request now, because other consumers may keep the dispatcher busy for a long time
                    consumer.listener_delivery.request_messages()
            return True
        # Build a list first, because `any` on a generator would skip the requests after the first True.
        buffered = [consumer.listener_delivery.request_messages() for consumer in listening]
        return any(buffered)
