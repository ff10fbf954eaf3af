"""Middleware that changes messages, raises, and suppresses or replaces errors. Each records what it does to the orders."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from types import SimpleNamespace

from jmsclient import HandlerCall, Middleware, TransientError
from jmsclient.trigger.delivery import PendingMessage
from tests.scenarios.simulation.orders import Order, Run
from tests.scenarios.simulation.world import World

STAMP = "stamp"


@dataclass
class Call:
    """The orders of the current handler call, and their runs once the handler has begun."""

    orders: list[Order]
    runs: list[Run] = field(default_factory=list)
    on_commit: Callable[[], object] = lambda: None

    def fail(self) -> None:
        for order in self.orders:
            order.has_failed = True
        for run in self.runs:
            run.outcome = "failed"


current_call: ContextVar[Call] = ContextVar("call")


class RecordingMiddleware(Middleware):
    """The outermost middleware. It stores the current call for the other middleware and the handler."""

    def __init__(self, orders: dict[str, Order]) -> None:
        self._orders = orders

    @contextmanager
    def around_handler(self, call: HandlerCall) -> Iterator[None]:
        current_call.set(Call([self._orders[message.body] for message in call.messages]))
        yield


class SimulatedMiddleware(Middleware):
    def __init__(self, world: World, config: SimpleNamespace) -> None:
        self._world = world
        self._config = config


class StampingMiddleware(SimulatedMiddleware):
    @contextmanager
    def around_send(self, outgoing: PendingMessage) -> Iterator[None]:
        outgoing.message.set_property(STAMP, True)
        yield


class RaisingMiddleware(SimulatedMiddleware):
    @contextmanager
    def around_handler(self, call: HandlerCall) -> Iterator[None]:
        self._maybe_raise("before the handler", 0.1)
        yield
        self._maybe_raise("after the handler", 0.2, fails=not self._config.commits)

    @contextmanager
    def around_send(self, outgoing: PendingMessage) -> Iterator[None]:
        self._maybe_raise("before a send", 0.04, fails=not self._config.on_commit)
        yield
        self._maybe_raise("after a send", 0.04, fails=not self._config.on_commit)

    def _maybe_raise(self, when: str, probability: float, *, fails: bool = True) -> None:
        """Raise an error with this probability. Pass `fails=False` if the call has already committed."""
        if not self._world.faults_stopped and self._world.chance(probability):
            self._world.log("middleware raises", when)
            call = current_call.get()
            (call if fails else Call(call.orders)).fail()
            raise self._world.random.choice((TransientError, ValueError))("the middleware fails")


class SuppressingMiddleware(SimulatedMiddleware):
    """Suppresses every exception. Only a suppressed application error may complete a message."""

    @contextmanager
    def around_handler(self, call: HandlerCall) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self._world.log("middleware suppresses", repr(error))
            for order in current_call.get().orders:
                order.suppressed |= order.has_failed


class ErrorReplacingMiddleware(SimulatedMiddleware):
    @contextmanager
    def around_handler(self, call: HandlerCall) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self._world.log("middleware replaces", repr(error))
            raise self._world.random.choice((TransientError, ValueError))("the middleware replaces an error") from error


class AsyncMiddleware(SimulatedMiddleware):
    @asynccontextmanager
    async def around_handler(self, call: HandlerCall) -> AsyncIterator[None]:
        await asyncio.sleep(self._world.latency())
        yield
        await asyncio.sleep(self._world.latency())


def middleware_of(world: World, config: SimpleNamespace, orders: dict[str, Order]) -> list[Middleware]:
    kinds = {
        "change": StampingMiddleware,
        "raise": RaisingMiddleware,
        "suppress": SuppressingMiddleware,
        "replace": ErrorReplacingMiddleware,
    }
    chosen = [kinds[name] for name in config.middleware] + [AsyncMiddleware] * (config.handler == "async middleware")
    return [RecordingMiddleware(orders), *(kind(world, config) for kind in chosen)] if chosen else []
