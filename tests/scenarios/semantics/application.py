"""Performs the operations of `model.py` through the public API, with `receive`, iteration or a listener.

An application has one session and one consumer at a time. The test thread always decides what happens to each message. A listener
passes its message to the test thread and then runs the commands that it receives. A scenario is therefore the same for all three
styles.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from itertools import count
from queue import Empty, SimpleQueue
from typing import Any

from jmsclient import ConsumerOptions, Message, MessageConsumer, QueueBrowser, Session, Topic
from jmsclient.destination import Destination
from tests.scenarios.semantics.cases import Case, Mode, ReceiveStyle, SourceKind, Window
from tests.scenarios.semantics.model import Delivery
from tests.scenarios.semantics.providers import Provider

IDLE_TIMEOUT = 30.0
"""Seconds after which an idle consumer releases its buffered messages."""

_subscriptions = count(1)
PREFETCH = {Window.MANY: None, Window.ONE: 1, Window.NONE: 0}


class ApplicationError(Exception):
    """The exception that the application raises on purpose."""


class Application:
    """An application that calls `receive`, with an optional `selector` and a redelivery delay of `delay` seconds."""

    def __init__(self, case: Case, provider: Provider, destination: Destination, selector: str | None, delay: float) -> None:
        self._case = case
        self._provider = provider
        self._destination = destination
        self._selector = selector
        self._delay = delay
        self._message: Message | None = None
        self._subscription = f"semantics-{next(_subscriptions)}"
        self._open()

    def _open(self) -> None:
        """Open a session and its consumer."""
        self._session: Session = self._provider.connection.create_session(
            self._case.mode, redelivery_delay=self._delay * self._provider.time_scale
        )
        self._consumer = self._create_source()

    def _create_source(self) -> MessageConsumer | QueueBrowser:
        """Create the consumer or browser for the case."""
        if self._case.source_kind is SourceKind.BROWSER:
            return self._session.create_browser(self._destination.address, self._selector)
        return self._create_consumer(self._session, self._selector, PREFETCH[self._case.window])

    def _create_consumer(self, session: Session, selector: str | None, prefetch: int | None) -> MessageConsumer:
        options = ConsumerOptions(idle_timeout=IDLE_TIMEOUT * self._provider.time_scale)
        if self._case.source_kind is SourceKind.DURABLE:
            assert isinstance(self._destination, Topic)
            name, selector = self._subscription, self._selector  # A different selector would replace the subscription.
            return session.create_durable_consumer(self._destination, name, selector, prefetch=prefetch, options=options)
        return session.create_consumer(self._destination, selector, prefetch=prefetch, options=options)

    def _reopen(self) -> None:
        """Open a new session if the application has closed its consumer."""
        if self._consumer.closed:
            self._session.close()
            self._open()

    # -- receiving -------------------------------------------------------------------------------------------------------

    def take(self) -> Delivery | None:
        """Wait for the next message and return it, or return None if none arrives."""
        self._reopen()
        with self._provider.close_on_timeout(self._consumer):
            self._message = self._next()
        return None if self._message is None else to_delivery(self._message)

    def _next(self) -> Message | None:
        return self._consumer.receive()

    def poll_unexpected(self) -> Delivery | None:
        """Return a message that is available although none is expected, or None. Do not wait."""
        self._reopen()
        message = self._consumer.receive(0)
        return None if message is None else to_delivery(message)

    # -- operations on the current message -------------------------------------------------------------------------------

    def _run(self, call: Callable[[], object]) -> None:
        """Run `call` on the thread that is processing the current message."""
        call()

    def finish(self) -> None:
        """Finish processing the current message. Only a listener has anything to do."""

    def acknowledge(self) -> None:
        """Acknowledge the current message, or commit in a transacted session."""
        assert self._message is not None
        self._run(self._session.commit if self._case.mode is Mode.TRANSACTED else self._message.acknowledge)

    def recover(self) -> None:
        """Recover the session, or roll back in a transacted session."""
        self._run(self._session.rollback if self._case.mode is Mode.TRANSACTED else self._session.recover)

    def fail(self) -> None:
        """Raise an exception out of the session's `with` block, and open a new session."""
        with suppress(ApplicationError), self._session:
            raise ApplicationError
        self._open()

    def close(self) -> None:
        """Close the consumer. Its session is closed later, after the buffered messages are released or delivered."""
        self._run(self._consumer.close)

    def stop_and_start(self) -> None:
        """Stop and restart the connection."""
        self._run(self._provider.connection.stop)
        self._run(self._provider.connection.start)

    def idle(self) -> None:
        """Stay idle until the consumer releases its buffered messages (RA-13)."""
        if self._case.source_kind is not SourceKind.BROWSER and not self._case.taken:
            intake = self._consumer._core.intake
            self._provider.advance_until(lambda: not intake.holds_messages, IDLE_TIMEOUT / 4)
        else:
            self._provider.wait(IDLE_TIMEOUT)

    # -- cleanup ---------------------------------------------------------------------------------------------------------

    def end(self) -> None:
        """Close the session, whatever state it is in."""
        self._session.close(self._provider.timeout)

    @contextmanager
    def second_consumer(self, selector: str | None) -> Iterator[Callable[[float | None], Delivery | None]]:
        """Open a second consumer of the same source, without prefetch, and yield its `receive` function."""
        with self._provider.connection.create_session() as session:
            consumer = self._create_consumer(session, selector, prefetch=0)

            def receive(timeout: float | None) -> Delivery | None:
                with self._provider.close_on_timeout(consumer):
                    message = consumer.receive(timeout)
                return None if message is None else to_delivery(message)

            yield receive

    def unsubscribe(self) -> None:
        """Delete the durable subscription, if the case has one."""
        if self._case.source_kind is SourceKind.DURABLE:
            with self._provider.connection.create_session() as session:
                session.unsubscribe(self._subscription)


class IteratingApplication(Application):
    """Iterates over a consumer or a browser."""

    def _open(self) -> None:
        super()._open()
        self._loop: Iterator[Message] | None = None

    def _next(self) -> Message | None:
        if self._loop is None:
            self._loop = iter(self._consumer)
        return next(self._loop, None)

    def poll_unexpected(self) -> Delivery | None:
        """Return a browser's next message. Return None for a consumer, because its iterator would block."""
        return self.take() if self._case.source_kind is SourceKind.BROWSER else None


class ListenerApplication(Application):
    """An application whose listener runs commands from the test thread: make a call, raise an exception, or return."""

    def __init__(self, *arguments: Any) -> None:
        self._received: SimpleQueue[Message] = SimpleQueue()
        self._commands: SimpleQueue[tuple[Callable[[], object], Future[Any]] | ApplicationError | None] = SimpleQueue()
        self._ended = False
        super().__init__(*arguments)

    def _open(self) -> None:
        super()._open()
        assert isinstance(self._consumer, MessageConsumer)
        self._consumer.listener = self._listen

    def _listen(self, message: Message) -> None:
        self._received.put(message)
        while not self._ended and (command := self._commands.get()) is not None:
            if isinstance(command, ApplicationError):
                raise command
            call, done = command
            try:
                done.set_result(call())
            except BaseException as error:
                done.set_exception(error)

    def take(self) -> Delivery | None:
        """Wait for the listener's next message. A closed consumer may still deliver buffered messages to it (RA-18)."""
        for _ in range(int(self._provider.timeout / 0.01)):
            with suppress(Empty):
                self._message = self._received.get(timeout=0 if self._consumer.closed else 0.01)
                return to_delivery(self._message)
            self._reopen()
        return None

    def poll_unexpected(self) -> Delivery | None:
        """Return a message that the listener has already received, or None."""
        return None if self._received.empty() else self.take()

    def _run(self, call: Callable[[], object]) -> None:
        done: Future[Any] = Future()
        self._commands.put((call, done))
        done.result(self._provider.timeout)

    def finish(self) -> None:
        self._commands.put(None)
        self._await_return()

    def fail(self) -> None:
        self._commands.put(ApplicationError())
        self._await_return()

    def _await_return(self) -> None:
        """Wait until the session has handled the listener's result, or has called the listener with the next message."""
        while self._session._core.guard.serving is not None and self._received.empty():
            time.sleep(0.0001)

    def end(self) -> None:
        self._ended = True  # The test sends no commands for later listener calls.
        self._commands.put(None)
        super().end()


APPLICATIONS = {
    ReceiveStyle.RECEIVE: Application,
    ReceiveStyle.ITERATE: IteratingApplication,
    ReceiveStyle.LISTEN: ListenerApplication,
}


def to_delivery(message: Message) -> Delivery:
    """Convert a received message to the model's `Delivery`."""
    assert message.redelivered == (message.delivery_count > 1)
    return Delivery(str(message.text), message.delivery_count)
