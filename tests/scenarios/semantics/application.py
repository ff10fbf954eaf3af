"""The application: the verbs of `model.py`, done with the public API, in three ways.

An application has one session and one consumer at a time. The test's own thread says what is done with each message, also where a
listener has it: that hands its message over to the test and then does what it is told. So a story reads the same whichever way
messages come.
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
from tests.scenarios.semantics.model import Delivery
from tests.scenarios.semantics.providers import Provider
from tests.scenarios.semantics.table import Case, Mode, Place, Way, Window

IDLE = 30.0
"""Seconds after which a consumer gives back what it does not take."""

_subscriptions = count(1)
PREFETCH = {Window.MANY: None, Window.ONE: 1, Window.NONE: 0}


class ApplicationError(Exception):
    """What the application raises."""


class Application:
    """Receives. It consumes what `selector` selects; what it recovers or rolls back comes again after `delay` seconds."""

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
        """A session and its consumer."""
        self._session: Session = self._provider.connection.create_session(
            self._case.mode, redelivery_delay=self._delay * self._provider.pace
        )
        self._consumer = self._opened()

    def _opened(self) -> MessageConsumer | QueueBrowser:
        """What the case looks at its messages with."""
        if self._case.place is Place.BROWSER:
            return self._session.create_browser(self._destination.address, self._selector)
        return self._consuming(self._session, self._selector, PREFETCH[self._case.window])

    def _consuming(self, session: Session, selector: str | None, prefetch: int | None) -> MessageConsumer:
        options = ConsumerOptions(idle_timeout=IDLE * self._provider.pace)
        if self._case.place is Place.DURABLE:
            assert isinstance(self._destination, Topic)
            name, selector = self._subscription, self._selector  # with another selector it would be another subscription
            return session.create_durable_consumer(self._destination, name, selector, prefetch=prefetch, options=options)
        return session.create_consumer(self._destination, selector, prefetch=prefetch, options=options)

    def _reopen(self) -> None:
        """Go on with another session where the application closed its consumer."""
        if self._consumer.closed:
            self._session.close()
            self._open()

    # -- getting messages ---------------------------------------------------------------------------------------------

    def take(self) -> Delivery | None:
        """The next message, waited for; None where none comes."""
        self._reopen()
        with self._provider.watching(self._consumer):
            self._message = self._next()
        return None if self._message is None else seen(self._message)

    def _next(self) -> Message | None:
        return self._consumer.receive()

    def surplus(self) -> Delivery | None:
        """What comes although nothing has to."""
        self._reopen()
        message = self._consumer.receive(0)
        return None if message is None else seen(message)

    # -- what the application does with the message it has ------------------------------------------------------------

    def _do(self, call: Callable[[], object]) -> None:
        """In the thread that has the message."""
        call()

    def finish(self) -> None:
        """Go on to the next message."""

    def acknowledge(self) -> None:
        """As the mode has it."""
        assert self._message is not None
        self._do(self._session.commit if self._case.mode is Mode.TRANSACTED else self._message.acknowledge)

    def recover(self) -> None:
        """Or roll back."""
        self._do(self._session.rollback if self._case.mode is Mode.TRANSACTED else self._session.recover)

    def fail(self) -> None:
        """Raise: the exception leaves the session's `with` block."""
        with suppress(ApplicationError), self._session:
            raise ApplicationError
        self._open()

    def close(self) -> None:
        """The consumer; its session follows when it has given back or delivered what it had."""
        self._do(self._consumer.close)

    def stop_and_start(self) -> None:
        """The connection."""
        self._do(self._provider.connection.stop)
        self._do(self._provider.connection.start)

    def idle(self) -> None:
        """Take nothing for so long that what waits in the buffer goes back (RA-13)."""
        if self._case.place is not Place.BROWSER and not self._case.taken:
            intake = self._consumer._core.intake
            self._provider.until(lambda: not intake.holds_messages, IDLE / 4)
        else:
            self._provider.wait(IDLE)

    # -- the end ------------------------------------------------------------------------------------------------------

    def end(self) -> None:
        """Close the session, whatever state it is in."""
        self._session.close(self._provider.patience)

    @contextmanager
    def another(self, selector: str | None) -> Iterator[Callable[[float | None], Delivery | None]]:
        """Another consumer of the same place, which takes no more than it is asked for: its `receive`."""
        with self._provider.connection.create_session() as session:
            consumer = self._consuming(session, selector, prefetch=0)

            def receive(timeout: float | None) -> Delivery | None:
                with self._provider.watching(consumer):
                    message = consumer.receive(timeout)
                return None if message is None else seen(message)

            yield receive

    def unsubscribe(self) -> None:
        """Leave no durable subscription behind."""
        if self._case.place is Place.DURABLE:
            with self._provider.connection.create_session() as session:
                session.unsubscribe(self._subscription)


class Looping(Application):
    """Iterates over a consumer or a browser."""

    def _open(self) -> None:
        super()._open()
        self._loop: Iterator[Message] | None = None

    def _next(self) -> Message | None:
        if self._loop is None:
            self._loop = iter(self._consumer)
        return next(self._loop, None)

    def surplus(self) -> Delivery | None:
        """A browser's; a consumer would wait for more."""
        return self.take() if self._case.place is Place.BROWSER else None


class Listening(Application):
    """Has a listener, which does what the test tells it: a call, an exception, or to return."""

    def __init__(self, *arguments: Any) -> None:
        self._calls: SimpleQueue[Message] = SimpleQueue()
        self._orders: SimpleQueue[tuple[Callable[[], object], Future[Any]] | ApplicationError | None] = SimpleQueue()
        self._over = False
        super().__init__(*arguments)

    def _open(self) -> None:
        super()._open()
        assert isinstance(self._consumer, MessageConsumer)
        self._consumer.listener = self._listen

    def _listen(self, message: Message) -> None:
        self._calls.put(message)
        while not self._over and (order := self._orders.get()) is not None:
            if isinstance(order, ApplicationError):
                raise order
            call, done = order
            try:
                done.set_result(call())
            except BaseException as error:
                done.set_exception(error)

    def take(self) -> Delivery | None:
        """What the listener is called with; a consumer that was closed may still have some for it (RA-18)."""
        for _ in range(int(self._provider.patience / 0.01)):
            with suppress(Empty):
                self._message = self._calls.get(timeout=0 if self._consumer.closed else 0.01)
                return seen(self._message)
            self._reopen()
        return None

    def surplus(self) -> Delivery | None:
        """What it was called with by now."""
        return None if self._calls.empty() else self.take()

    def _do(self, call: Callable[[], object]) -> None:
        done: Future[Any] = Future()
        self._orders.put((call, done))
        done.result(self._provider.patience)

    def finish(self) -> None:
        self._orders.put(None)
        self._await_return()

    def fail(self) -> None:
        self._orders.put(ApplicationError())
        self._await_return()

    def _await_return(self) -> None:
        """Until the session has done what follows from that; or has called the listener with the next message."""
        while self._session._core.guard.serving is not None and self._calls.empty():
            time.sleep(0.0001)

    def end(self) -> None:
        self._over = True  # whatever it is still called with, nobody answers
        self._orders.put(None)
        super().end()


APPLICATIONS = {Way.RECEIVE: Application, Way.ITERATE: Looping, Way.LISTEN: Listening}


def seen(message: Message) -> Delivery:
    """What the model says of a message, as it came."""
    assert message.redelivered == (message.delivery_count > 1)
    return Delivery(str(message.text), message.delivery_count)
