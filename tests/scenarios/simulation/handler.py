"""The simulated handler, in each form that a trigger accepts. It books orders, sends messages and sometimes fails."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

from jmsclient import Delivery, JmsClientError, Message, Queue, Session, TransientError, aio
from jmsclient.history import HistoryTransaction
from tests.scenarios.simulation.middleware import Call, current_call
from tests.scenarios.simulation.orders import Order, Run
from tests.scenarios.simulation.provider import Provider
from tests.scenarios.simulation.world import World

OUTPUTS = INVOICES, PARCELS = Queue("invoices"), Queue("parcels")
NUMBER = "number"
"""The property that numbers the messages of one run to one queue."""
OVERSIZED = "oversized"
"""The property that makes the broker refuse a message."""


class Handler:
    def __init__(self, world: World, config: SimpleNamespace, orders: dict[str, Order]) -> None:
        self.runs: list[Run] = []
        self._world = world
        self._config = config
        self._orders = orders
        self.provider = Provider(world) if config.steps else None
        self._failure_probability = world.draw("failing", 0.0, 0.15, 0.4)
        self._durations = world.draw("durations", (0,), (0, 0, 0, 0, 0, 0.05), (0, 0.003, 0.05), (0, 0.05, 1, 12))
        if config.timeout and config.parameter == "transaction":  # the deadline then falls just before or in the commit
            self._durations = (*self._durations, config.timeout - 0.001, config.timeout)

    def function(self) -> Callable[..., Any]:
        """Return the function to declare, with the drawn parameters."""
        annotations = self._parameters()

        def plain(*values: object) -> None:
            self._book(SimpleNamespace(**dict(zip(annotations, values, strict=True))))

        async def asynchronous(*values: object) -> None:
            await self._book_async(SimpleNamespace(**dict(zip(annotations, values, strict=True))))

        book = plain if self._config.handler == "plain" else asynchronous
        book.__annotations__ = annotations
        book.__signature__ = inspect.Signature(
            [inspect.Parameter(name, inspect.Parameter.POSITIONAL_OR_KEYWORD) for name in annotations]
        )
        if self._config.handler != "decorated":
            return book
        decorated = functools.wraps(book)(lambda *values: book(*values))
        decorated.__annotations__ = annotations  # since Python 3.14, `wraps` does not copy assigned annotations
        return decorated

    def _parameters(self) -> dict[str, Any]:
        config = self._config

        def each(kind: type) -> Any:
            return list[kind] if config.batch > 1 else kind

        if config.parameter == "message only":
            return {"message": each(Message)}
        extra = {
            "body": {"body": each(str)},
            "session": {"session": Session if config.handler == "plain" else aio.Session},
            "transaction": {"transaction": HistoryTransaction},
        }
        members = {"members": list[Message]} if config.source == "and" else {}
        return {**members, "delivery": each(Delivery), **extra.get(config.parameter, {})}

    def _book(self, arguments: SimpleNamespace) -> None:
        with self._running(arguments) as call:
            for queue, message in self._outgoing(call.runs) if hasattr(arguments, "session") else ():
                arguments.session.create_producer(queue).send(message)
            if self.provider:
                self.provider.take_steps(arguments.delivery, call.runs[0])
            if seconds := self._duration():
                self._world.scheduler.sleep(seconds)

    async def _book_async(self, arguments: SimpleNamespace) -> None:
        with self._running(arguments) as call:
            for queue, message in self._outgoing(call.runs) if hasattr(arguments, "session") else ():
                await (await arguments.session.create_producer(queue)).send(message)
            if self.provider:
                await self.provider.take_steps_async(arguments.delivery, call.runs[0])
            if seconds := self._duration():
                await asyncio.sleep(seconds)

    def _duration(self) -> float:
        return 0 if self._world.faults_stopped else self._world.random.choice(self._durations)

    def _outgoing(self, runs: list[Run]) -> Iterator[tuple[Queue, Message]]:
        """Yield the outgoing messages. The same object is reused, to check that each send copies it."""
        message = Message("")
        for run in runs:
            for number in range(self._config.sends):
                message.body = run.name
                message.set_property(NUMBER, number)
                message.set_property(OVERSIZED, run.oversized)
                yield from ((queue, message) for queue in OUTPUTS[: self._config.outputs])

    @contextmanager
    def _running(self, arguments: SimpleNamespace) -> Iterator[Call]:
        """Record the runs of one handler call around the `with` block, and decide their outcome."""
        world, worker = self._world, self._world.scheduler.current.process
        deliveries = _as_list(getattr(arguments, "delivery", []))
        messages = (
            getattr(arguments, "members", [])[:1] or [delivery.message for delivery in deliveries] or _as_list(arguments.message)
        )
        orders = [self._orders[message.properties["order"] if message.properties else message.body[0]] for message in messages]
        call = Call(orders, [self._begin(order) for order in orders])
        for run in call.runs:
            run.call = call.runs
            run.oversized = bool(self._config.oversized) and not world.faults_stopped and world.chance(self._config.oversized)
        if self._config.middleware:
            current_call.get().runs = call.runs
        if hasattr(arguments, "transaction"):
            arguments.transaction.connection.append(call)
        if self._config.on_commit:
            call.on_commit = lambda: list(map(self._send_after_commit, deliveries, call.runs))
        elif not hasattr(arguments, "session"):
            for delivery, run in zip(deliveries, call.runs, strict=False):
                for queue, message in self._outgoing([run]):
                    delivery.send(queue, message, delivery_delay=self._config.delivery_delay)
        world.fault_point("handler", worker, *(run.name for run in call.runs))
        try:
            yield call
        except asyncio.CancelledError:
            if self._may_have_timed_out(call.runs[0]):
                call.fail()
            raise
        except JmsClientError:  # raised by the session or a step
            call.fail()
            raise
        finally:
            for run in call.runs:
                run.ended = world.scheduler.now
        self._end(call, deliveries, arguments)

    def _send_after_commit(self, delivery: Delivery, run: Run) -> None:
        for count, (queue, message) in enumerate(self._outgoing([run])):
            try:
                delivery.send(queue, message, delivery_delay=self._config.delivery_delay)
            except (TransientError, ValueError):  # raised by send middleware, and Django would only log it
                run.sent_before_error = count
                return

    def _begin(self, order: Order) -> Run:
        scheduler = self._world.scheduler
        run = Run(f"{order.name}.{len(order.runs) + 1}", order, scheduler.current.process, scheduler.now)
        order.runs.append(run)
        self.runs.append(run)
        return run

    def _may_have_timed_out(self, run: Run) -> bool:
        """Return whether the run may have timed out. The timer starts before the handler, and the process may freeze in between."""
        timeout, started = self._config.timeout, run.started - 0.2
        return timeout is not None and (self._world.scheduler.now - started >= timeout or run.worker.frozen_until > started)

    def _end(self, call: Call, deliveries: list[Delivery], arguments: SimpleNamespace) -> None:
        world, random = self._world, self._world.random
        for run in call.runs:
            run.outcome = "returned"
            if run.oversized:
                Call([run.order], [run]).fail()
        failure_mode = (
            random.choice(("raise", "raise", "alone"))
            if not world.faults_stopped and world.chance(self._failure_probability)
            else None
        )
        error = random.choice((TransientError, ValueError))("the handler fails")
        if failure_mode == "alone" and deliveries and not hasattr(arguments, "session"):
            failed = random.randrange(len(deliveries))
            Call([call.orders[failed]], [call.runs[failed]]).fail()
            deliveries[failed].fail(error)
        elif failure_mode == "alone" and isinstance(getattr(arguments, "session", None), Session):
            call.fail()
            arguments.session.rollback()
        elif failure_mode is not None:
            failure_mode = "raise"
            call.fail()
        world.fault_point(
            "handler done", call.runs[0].worker, *(f"{run.name} {run.outcome}" for run in call.runs), failure_mode or ""
        )
        if failure_mode == "raise":
            for delivery in deliveries if self._config.source != "and" else ():
                delivery.message.clear_body()  # no retry or dead letter may show this
                delivery.message.clear_properties()
            raise ExceptionGroup("tasks fail", [error]) if world.chance(0.2) else error


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
