"""Threads that take turns in a seeded order, on a clock that jumps ahead whenever all of them wait."""

import math
import threading
from collections import deque
from contextlib import suppress
from queue import Empty

from jmsclient.clock import Clock, Wakeup


class Ended(BaseException):
    """Unwinds a thread at the end of its test."""


class Timeline(Clock):
    """A clock and a scheduler. A thread runs until it calls `pause`. Leaving the `with` block ends all other threads."""

    def __init__(self, random):
        self.random, self.now = random, 1000.0
        self._waiting, self._threads, self._has_ended = {}, [], False

    def monotonic(self):
        return self.now

    def wall(self):
        return 1_700_000_000 + self.now

    def wakeup(self):
        return TimelineWakeup(self)

    def pause(self, seconds=None, until=lambda: False):
        """Let other threads run until the time has passed or the condition holds. Return whether it holds."""
        if not self._has_ended:
            turn = self._enlist(math.inf if seconds is None else self.now + seconds, until)
            self._pass_turn()
            turn.acquire()
        if self._has_ended:
            raise Ended
        return until()

    def run_until(self, condition, seconds=600):
        assert self.pause(seconds, condition), "the schedule has stalled"

    def thread(self, target):
        """Return a thread that gets turns. Start it before the next `pause`."""
        turn = self._enlist(self.now, bool)

        def run():
            turn.acquire()
            try:
                with suppress(Ended):
                    self.pause(0)
                    target()
            finally:
                if not self._has_ended:
                    self._pass_turn()

        self._threads.append(thread := threading.Thread(target=run, daemon=True))
        return thread

    def _enlist(self, end, until):
        (turn := threading.Lock()).acquire()
        self._waiting[turn] = end, until
        return turn

    def _pass_turn(self):
        while not (ready := [turn for turn, (end, until) in self._waiting.items() if end <= self.now or until()]):
            self.now = min(end for end, _ in self._waiting.values())
        del self._waiting[turn := self.random.choice(ready)]
        turn.release()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._has_ended = True
        while self._waiting:
            self._waiting.popitem()[0].release()
        for thread in self._threads:
            thread.join()


class TimelineWakeup(Wakeup):
    def __init__(self, timeline):
        self._timeline, self._is_woken = timeline, False

    def wake(self):
        self._is_woken = True

    def wait(self, timeout=None):
        was_woken, self._is_woken = self._timeline.pause(timeout, lambda: self._is_woken), False
        return was_woken


class TimelineQueue(deque):
    """Stands in for `SimpleQueue`."""

    put = deque.append

    def __init__(self, timeline):
        self._timeline = timeline

    def empty(self):
        return not self

    def get(self, timeout):
        if not self._timeline.pause(timeout, self.__len__):
            raise Empty
        return self.popleft()
