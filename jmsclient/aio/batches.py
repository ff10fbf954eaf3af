"""One round trip for many tasks: what they ask for in one turn of the loop, or while a batch is under way, goes out together.

There is no timer, so a task that is alone waits for nobody. This module must not know what is asked for. Rule IF-43.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from itertools import chain
from typing import Any, Generic, TypeVar

from jmsclient.aio.calls import OrderedCalls, resolve
from jmsclient.concurrency.waits import WaitSteps, as_steps

F = TypeVar("F", bound=asyncio.Future[Any])


class Batcher(ABC, Generic[F]):
    """Gathers futures, and has one call made for each batch of them. For the loop's thread."""

    def __init__(self, calls: OrderedCalls) -> None:
        self.calls = calls
        self._queued: list[F] = []
        self._in_progress: deque[list[F]] = deque()

    def add(self, future: F) -> None:
        """Put a future into the next batch; one that is cancelled before that begins is left out."""
        if not self._queued and not self._in_progress:
            self.calls.loop.call_soon(self.start_batch)
            self._on_busy()
        self._queued.append(future)

    def start_batch(self) -> None:
        """Begin the next batch now, so that it comes before the calls that are begun later."""
        batch, self._queued = [future for future in self._queued if not future.done()], []
        if batch:
            self._in_progress.append(batch)
            self.calls.start(self._steps_for(batch), self._on_call_done)
        elif not self._in_progress:
            self._on_idle()

    @property
    def pending_futures(self) -> list[F]:
        """The futures that are neither answered nor cancelled."""
        return [future for future in chain(*self._in_progress, self._queued) if not future.done()]

    def _on_call_done(self, _: object, error: Exception | None) -> None:
        batch = self._in_progress.popleft()
        if not self._in_progress:
            self.start_batch()
        self._complete(batch, error)

    @abstractmethod
    def _steps_for(self, batch: list[F]) -> WaitSteps[object]:
        """A batch begins: the steps of its call."""

    @abstractmethod
    def _complete(self, batch: list[F], error: Exception | None) -> None:
        """The call for a batch has returned, or raised `error`."""

    def _on_busy(self) -> None:
        """Something is gathered, after nothing was gathered or under way."""

    def _on_idle(self) -> None:
        """Nothing is gathered or under way any more."""


class SharedCall(Batcher[asyncio.Future[None]]):
    """A call of which one serves all tasks that asked before it began, such as a flush."""

    def __init__(self, calls: OrderedCalls, call: Callable[[], object]) -> None:
        super().__init__(calls)
        self._call = call

    def run(self) -> asyncio.Future[None]:
        """Ask for the call; the future has what it raises."""
        future = self.calls.loop.create_future()
        self.add(future)
        return future

    def _steps_for(self, batch: list[asyncio.Future[None]]) -> WaitSteps[object]:
        return as_steps(self._call)

    def _complete(self, batch: list[asyncio.Future[None]], error: Exception | None) -> None:
        for future in batch:
            resolve(future, None, error)
