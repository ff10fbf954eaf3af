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


class Batches(ABC, Generic[F]):
    """Gathers futures, and has one call made for each batch of them. For the loop's thread."""

    def __init__(self, calls: OrderedCalls) -> None:
        self.calls = calls
        self._gathered: list[F] = []
        self._under_way: deque[list[F]] = deque()

    def add(self, future: F) -> None:
        """Put a future into the next batch; one that is cancelled before that begins is left out."""
        if not self._gathered and not self._under_way:
            self.calls.loop.call_soon(self.begin)
            self._filled()
        self._gathered.append(future)

    def begin(self) -> None:
        """Begin the next batch now, so that it comes before the calls that are begun later."""
        batch, self._gathered = [future for future in self._gathered if not future.done()], []
        if batch:
            self._under_way.append(batch)
            self.calls.start(self._call_for(batch), self._ended)
        elif not self._under_way:
            self._emptied()

    @property
    def awaited(self) -> list[F]:
        """The futures that are neither answered nor cancelled."""
        return [future for future in chain(*self._under_way, self._gathered) if not future.done()]

    def _ended(self, _: object, error: Exception | None) -> None:
        batch = self._under_way.popleft()
        if not self._under_way:
            self.begin()
        self._answer(batch, error)

    @abstractmethod
    def _call_for(self, batch: list[F]) -> WaitSteps[object]:
        """A batch begins: the steps of its call."""

    @abstractmethod
    def _answer(self, batch: list[F], error: Exception | None) -> None:
        """The call for a batch has returned, or raised `error`."""

    def _filled(self) -> None:
        """Something is gathered, after nothing was gathered or under way."""

    def _emptied(self) -> None:
        """Nothing is gathered or under way any more."""


class SharedCall(Batches[asyncio.Future[None]]):
    """A call of which one serves all tasks that asked before it began, such as a flush."""

    def __init__(self, calls: OrderedCalls, call: Callable[[], object]) -> None:
        super().__init__(calls)
        self._call = call

    def run(self) -> asyncio.Future[None]:
        """Ask for the call; the future has what it raises."""
        future = self.calls.loop.create_future()
        self.add(future)
        return future

    def _call_for(self, batch: list[asyncio.Future[None]]) -> WaitSteps[object]:
        return as_steps(self._call)

    def _answer(self, batch: list[asyncio.Future[None]], error: Exception | None) -> None:
        for future in batch:
            resolve(future, None, error)
