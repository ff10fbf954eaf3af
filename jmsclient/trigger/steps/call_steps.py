"""Calls the steps of one handler call, and decides what their errors mean for its message.

Rules: TR-87.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Protocol

from jmsclient.errors import (
    ConfigurationError,
    IllegalStateError,
    NoEffectError,
    UnfinishedStepError,
    describe_error,
    doubt_in,
)
from jmsclient.history.steps import UNENDED, Ledger, StoredStep, as_stored
from jmsclient.trigger.steps import rules
from jmsclient.trigger.steps.writer import MessageLedger, Writer

MAX_NAME_LENGTH = 100
MAX_NOTE_LENGTH = 400
MAX_START_DELAY = 2.0
"""The seconds after which a start is confirmed again, because a person may have decided the step while this process was frozen."""
MAX_CONFIRMATIONS = 3
END_CHECK_INTERVAL = 0.25

current_step: ContextVar[str | None] = ContextVar("jmsclient_step", default=None)
"""The name of the step whose function is running."""

_Effects = Generator[Future[Ledger] | Callable[[], Any], Any, Any]
"""Yields each write to wait for, and the function to call. Plain and async steps differ only in how they do that."""


class StepReporter(Protocol):
    def __call__(self, event: str, level: int, text: str, *, step: str) -> None: ...


class CallSteps:
    """The steps of one handler call for one message. The handler's threads and tasks may take steps concurrently.

    `has_ended` returns whether the call was abandoned or its trigger has stopped.
    """

    def __init__(
        self,
        ledger: MessageLedger,
        writer: Writer,
        run: rules.Run,
        *,
        has_ended: Callable[[], bool] = lambda: False,
        report: StepReporter = lambda event, level, text, step: None,
    ) -> None:
        self._change = partial(writer.submit, ledger)
        self._run = run
        self._has_ended = has_ended
        self._report = report
        self._asked: set[str] = set()
        self._taken: dict[str, object] = {}
        """The names that the call may not use again."""
        self._unstarted: set[str] = set()
        self._running: set[str] = set()
        self._no_effects: list[tuple[BaseException, str]] = []
        """The step that has raised each `NoEffectError`. One that passes through another step says nothing about that step."""
        self._doubt: str | None = None
        """The text about the first unfinished step."""
        self._is_closed = False

    def once(self, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Do the work of `Delivery.once`."""
        is_async = _check_arguments(name, function)
        mine = object()
        if self._taken.setdefault(name, mine) is not mine:
            raise IllegalStateError(f"once: this call has already used the name {name!r}; give each step its own name")
        self._asked.add(name)
        self._unstarted.add(name)
        effects = self._take(name, partial(function, *args, **kwargs))
        return self._await(effects) if is_async else self._call(effects)

    def close(self) -> UnfinishedStepError | None:
        """Refuse further steps. Return the error that parks the message, whatever the handler has caught."""
        self._is_closed = True
        self._no_effects.clear()  # their tracebacks refer to this object
        for name in list(self._running):
            self._unfinished(name, "was still running when the handler ended")
        return None if self._doubt is None else UnfinishedStepError(self._doubt)

    def unawaited(self) -> IllegalStateError | None:
        """Return the error for a step that the handler has not waited for."""
        for name in list(self._unstarted):
            return IllegalStateError(f"once: step {name!r} was never awaited, so its function was not called")
        return None

    def _take(self, name: str, call: partial[Any]) -> _Effects:
        step = yield from self._start(name, call)
        if step.state == "done":
            self._report("step_skipped", logging.DEBUG, f"skips its finished step {name!r}", step=name)
            return as_stored(step.result)
        if not self._run.has_started(step):
            raise self._unfinished(name, step.note or UNENDED)
        self._report("step_started", logging.DEBUG, f"starts the step {name!r}", step=name)
        outer = current_step.set(name)
        try:
            try:
                value = yield call
            finally:
                with suppress(ValueError):  # a coroutine that is garbage-collected ends in another context
                    current_step.reset(outer)
        except BaseException as error:  # noqa: BLE001  # it is raised again
            yield from self._fail(name, error)
        return (yield from self._finish(name, step, value))

    def _start(self, name: str, call: partial[Any]) -> Generator[Future[Ledger], Ledger, StoredStep]:
        """Return the step as it is recorded after the attempt to start it."""
        started = StoredStep("started", round(time.time(), 3), run=self._run.token, needs_result=_returns_something(call))

        def start(ledger: Ledger) -> Ledger | None:
            self._check_may_start(name)
            return rules.start(ledger, self._run, name, started, self._asked)

        try:
            for _ in range(MAX_CONFIRMATIONS):
                began = time.time()
                step = (yield self._change(start)).steps[name]
                if not self._run.has_started(step):
                    return step
                if time.time() - began < MAX_START_DELAY:
                    break
            self._running.add(name)  # before the check, so that either it or `close` sees the other
            self._check_may_start(name)
        except BaseException:
            self._running.discard(name)
            self._undo(name)
            raise
        finally:
            self._unstarted.discard(name)
        return step

    def _check_may_start(self, name: str) -> None:
        if self._is_closed or self._has_ended():
            raise IllegalStateError(f"once: step {name!r} is not started, because the handler's call has ended or timed out")
        if self._doubt is not None:  # as when the handler turns to a second provider
            raise UnfinishedStepError(f"step {name!r} is not started, because {self._doubt}")

    def _undo(self, name: str) -> Future[Ledger]:
        return self._change(partial(rules.undo, run=self._run, name=name))

    def _fail(self, name: str, error: BaseException) -> _Effects:
        """Record the error of a step's function, and raise it or the doubt that it leaves."""
        if isinstance(error, NoEffectError) and doubt_in(error) is None and self._is_own(name, error):
            self._running.discard(name)
            yield self._undo(name)
            del self._taken[name]
            self._report("step_not_done", logging.DEBUG, f"has had no effect in the step {name!r}", step=name)
            raise error
        text = f"ended with {type(error).__name__}: {describe_error(error, MAX_NOTE_LENGTH)}".removesuffix(": ")
        yield from self._leave_unfinished(name, text, error)

    def _is_own(self, name: str, error: NoEffectError) -> bool:
        """Return whether the error is not that of an inner step, which a thread pool can hide from `current_step`."""
        self._no_effects.append((error, name))
        return all(step == name for raised, step in list(self._no_effects) if raised is error)

    def _leave_unfinished(self, name: str, text: str, error: BaseException | None) -> _Effects:
        doubt = self._unfinished(name, text)
        noting = self._change(partial(rules.doubt, run=self._run, name=name, note=text))
        if error is not None and not isinstance(error, Exception):  # a cancellation must not wait
            raise error
        yield noting
        raise doubt from error

    def _finish(self, name: str, started: StoredStep, value: object) -> _Effects:
        if inspect.isawaitable(value) or inspect.isgenerator(value) or inspect.isasyncgen(value):
            yield from self._leave_unfinished(name, f"returned a {type(value).__name__}, so its work may not be done", None)
        try:
            returned = StoredStep("done", started.at, as_stored(value))
        except ValueError as error:
            note = f"happened, but its result cannot be stored: {describe_error(error, MAX_NOTE_LENGTH)}"
            returned = started._replace(state="unstored", note=note)

        def finish(ledger: Ledger) -> Ledger | None:
            if name in ledger.steps and rules.was_repeated(ledger.steps[name], self._run):
                text = f"has returned from the step {name!r}, which another run has called too"
                self._report("step_repeated", logging.ERROR, text, step=name)
            return rules.finish(ledger, self._run, name, returned)

        try:
            recorded = (yield self._change(finish)).steps[name]
        except BaseException:  # the handler may catch this, and take it for a failure of the step
            self._unfinished(name, "happened, but the handler did not get its result")
            raise
        if returned.note is not None:
            raise self._unfinished(name, returned.note)
        self._running.discard(name)
        self._report("step_done", logging.DEBUG, f"has finished the step {name!r}", step=name)
        return as_stored(recorded.result if recorded.state == "done" else returned.result)

    def _unfinished(self, name: str, reason: str) -> UnfinishedStepError:
        """Note that the message must be parked, and return the error for the handler."""
        text = f"step {name!r} {reason}"
        self._doubt = self._doubt or text
        self._running.discard(name)
        self._report("step_unfinished", logging.DEBUG, f"cannot continue, because the {text}", step=name)
        return UnfinishedStepError(text)

    def _call(self, effects: _Effects) -> Any:
        resume, value = effects.send, None
        while True:
            try:
                effect = resume(value)
            except StopIteration as end:
                return end.value
            try:
                resume, value = effects.send, self._wait_for(effect) if isinstance(effect, Future) else effect()
            except BaseException as error:  # noqa: BLE001  # the step raises it again
                resume, value = effects.throw, error

    async def _await(self, effects: _Effects) -> Any:
        resume, value = effects.send, None
        while True:
            try:
                effect = resume(value)
            except StopIteration as end:
                return end.value
            try:
                value = asyncio.wrap_future(effect) if isinstance(effect, Future) else effect()
                resume, value = effects.send, await value if inspect.isawaitable(value) else value
            except BaseException as error:  # noqa: BLE001  # the step raises it again
                resume, value = effects.throw, error

    def _wait_for(self, write: Future[Ledger]) -> Ledger:
        """Wait for a write until the call has ended. The write goes on in any case."""
        while True:
            with suppress(TimeoutError):
                write.exception(END_CHECK_INTERVAL)  # waits in half the time that `futures.wait` takes
            if write.done():
                return write.result()
            if self._has_ended():
                raise IllegalStateError("once: the handler's call has ended or timed out while it waited for the history")


def _check_arguments(name: str, function: Callable[..., Any]) -> bool:
    """Refuse a step that cannot be taken, and return whether its function is async."""
    if not isinstance(name, str) or not name.isprintable() or not 0 < len(name) <= MAX_NAME_LENGTH:
        raise ConfigurationError(f"once: the first argument must be a name of 1 to {MAX_NAME_LENGTH} printable characters")
    if not callable(function):
        raise TypeError(f"once: step {name!r} got a {type(function).__name__}; pass the function and its arguments, not a call")
    if (outer := current_step.get()) is not None:
        raise IllegalStateError(f"once: step {name!r} is inside step {outer!r}, but steps cannot be nested")
    if any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function), type(function).__call__))):
        return True
    with suppress(RuntimeError):
        asyncio.get_running_loop()
        raise TypeError(f"once: in an async handler, step {name!r} needs an async def function, or asyncio.to_thread before it")
    return False


def _returns_something(call: partial[Any]) -> bool:
    """Return whether the step's function is annotated with a result."""
    function = call.args[0] if call.func is asyncio.to_thread and call.args else call.func
    try:
        return inspect.signature(function).return_annotation not in (None, "None", inspect.Signature.empty)
    except (TypeError, ValueError, NameError):
        return False
