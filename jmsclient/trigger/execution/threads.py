"""Runs plain handlers on threads that start on demand, or inline while they are fast.

A thread switch costs more than a very short handler. After several groups that each finish within 1 ms, the pipeline's thread
runs handlers itself, until one is slow or no work is left. Meanwhile a handler thread checks it every 10 ms. If it is still in
the same call, or too long in one group, the two threads swap roles. So the concurrency limit holds, and a slow call delays
others only briefly. Timing uses the real clock because it measures this process.

Rules: TR-62.
"""

from __future__ import annotations

import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum

from jmsclient.trigger.execution.batch import Item
from jmsclient.trigger.execution.call_chain import CallChain

GROUP = 0.001
"""Seconds in which a group is back if its handlers are quick."""
IN_A_ROW = 4
"""After this many such groups in a row the pipeline's thread runs the next ones."""
LOOK = 0.01
"""Seconds from one look of the watcher to the next."""
LOOKS = 10
"""Looks after which a group takes too long, however quick each call is: leases and stops wait for it."""
IDLE_TIMEOUT = 20.0
"""Seconds without work after which a handler thread ends."""

ResumeLoop = Callable[[], bool]
"""Continues the pipeline's loop on the calling thread. Returns True when the pipeline has ended, and False if the thread has
been replaced in turn and is a handler thread again."""


class InlineMode:
    """Decides whether handlers run on the pipeline's thread.

    The watching thread calls `take_over`; the current pipeline thread calls the rest.
    """

    def __init__(self, seconds: Callable[[], float] = time.perf_counter) -> None:
        self._seconds = seconds
        self.now = False
        """Whether the pipeline's thread runs the next group."""
        self.calls = 0
        """How many calls the pipeline's thread has begun; whoever begins one adds to it."""
        self.groups = 0
        self._in_a_row = 0
        self._given: float | None = None
        self._lock = threading.Lock()  # guards `inside`
        self.inside: int | None = None
        """The thread that runs a group, and has the pipeline."""

    def given(self) -> None:
        """A group goes to the handler threads."""
        if self._given is None:
            self._given = self._seconds()

    def returned(self) -> bool:
        """All that was given is back. True: the pipeline's thread is to run the next, and somebody has to watch."""
        if self._given is None:
            return False
        seconds, self._given = self._seconds() - self._given, None
        self._in_a_row = self._in_a_row + 1 if seconds <= GROUP else 0
        self.now = self._in_a_row >= IN_A_ROW
        return self.now

    def rest(self) -> None:
        """Nothing is left to do, so that nobody need watch; or a handler was not quick."""
        self.now = False
        self._in_a_row = 0

    def enter(self) -> None:
        """The pipeline's thread begins to run a group."""
        self.calls += 1
        self.groups += 1
        self._given = self._seconds()
        with self._lock:
            self.inside = threading.get_ident()

    def leave(self) -> bool:
        """The pipeline's thread has run its group. False: meanwhile the watcher has taken the pipeline over, and nothing of it
        may be touched any more."""
        with self._lock:
            if self.inside != threading.get_ident():
                return False
            self.inside = None
        if self._given is not None and self._seconds() - self._given > GROUP:
            self.rest()
        self._given = None
        return True

    def take_over(self) -> bool:
        """The pipeline's thread is inside a call for too long: True where the caller has the pipeline from now on."""
        with self._lock:
            if self.inside is None:
                return False
            self.inside = None
        self._given = None
        self.rest()
        return True


class Call(Enum):
    """What a thread is called for."""

    WORK = "work"
    WATCH = "watch"
    END = "end"


class HandlerThreads:
    """Up to `number` threads take work off one queue, run it, put it into `finished` and `wake`.

    A thread starts when work finds none free, and ends after `IDLE_TIMEOUT` seconds without work.

    Whoever is free takes the next work, so no thread idles while another has one waiting (TR-62). A group wakes one thread, and
    a thread that leaves work behind wakes the next before it runs its own: handlers that wait get a thread each, and those that
    return at once are not paid for with a wake-up each.

    If `is_adaptive`, the pipeline's thread runs the handlers itself while they are fast (`InlineMode`).
    """

    def __init__(
        self,
        name: str,
        number: int,
        chain: CallChain,
        finished: deque[Item],
        wake: Callable[[], None],
        *,
        is_adaptive: bool = False,
    ) -> None:
        self._chain = chain
        self._finished = finished
        self._wake_pipeline = wake
        self._is_adaptive = is_adaptive and number > 1
        self.inline_mode = InlineMode()
        self._works: deque[Item] = deque()  # append and popleft are atomic: no lock
        self._here: deque[Item] = deque()
        """What is not begun of the group that `run_here` runs. No handler thread takes from it before it takes the pipeline's
        place: there would be one call too many, and perhaps nobody left to watch."""
        self._resume_loop: ResumeLoop | None = None  # of the latest `run_here`
        self._calls: queue.SimpleQueue[Call] = queue.SimpleQueue()
        self._waking = False
        """A thread was woken and has not looked yet; stored before the wake and cleared before the look, so none is missed."""
        self._name = name
        self._lock = threading.Lock()  # guards the next three
        self._threads: dict[threading.Thread, int] = {}
        """The running threads and their numbers."""
        self._unused_numbers = list(range(number, 0, -1))
        self._spare = 0
        """The threads that wait for a call, less the calls that wait for a thread."""

    @property
    def inside(self) -> bool:
        """True on one of these threads."""
        return threading.current_thread() in self._threads

    def begin(self) -> None:
        """Do nothing, because threads start on demand."""

    def start(self, items: Sequence[Item]) -> None:
        """Have these run, in order, by whoever is free."""
        self.inline_mode.given()
        self._works.extend(items)
        if items:
            self._wake()

    def all_back(self) -> None:
        """All that was started has been run."""
        if self._is_adaptive and self.inline_mode.returned():
            self._call(Call.WATCH)

    def run_here(self, items: Sequence[Item], resume_loop: ResumeLoop) -> bool:
        """Run these on the calling thread, which runs the pipeline's loop.

        If a call is slow, a handler thread calls `resume_loop`. This method then returns False, and its caller must `serve`.
        """
        execute, finished, quick, this = self._chain.execute, self._finished, self.inline_mode, threading.get_ident()
        here = self._here = deque(items)
        self._resume_loop = resume_loop
        quick.enter()
        while here:
            try:
                item = here.popleft()
            except IndexError:
                break
            quick.calls += 1
            execute(item)
            finished.append(item)
            if quick.inside != this:  # whoever has the pipeline now may wait for it
                self._wake_pipeline()
        return quick.leave()

    def stop(self, timeout: float | None) -> None:
        """End them; what none of them has begun is not begun any more, for nobody hears of its end."""
        self._works.clear()
        self._calls.put(Call.END)
        with self._lock:
            self._unused_numbers.clear()
            threads = list(self._threads)
        for thread in threads:
            if thread is not threading.current_thread():  # one of them may have the pipeline
                thread.join(timeout)

    def serve(self) -> None:
        """Make the pipeline's original thread a handler thread, until `stop`."""
        with self._lock:
            self._spare += 1
        self._serve(None)

    def _serve(self, idle_timeout: float | None) -> None:
        while True:
            try:
                call = self._calls.get(timeout=idle_timeout)
            except queue.Empty:
                if self._retire():
                    return
                continue
            if call is Call.WATCH:
                call = self._watch()
            if call is Call.END:
                self._calls.put(call)  # for the next thread
                return
            self._waking = False
            self._run_all()
            with self._lock:
                self._spare += 1

    def _retire(self) -> bool:
        """Remove the current thread, unless a call is counting on it."""
        with self._lock:
            if self._spare <= 0:
                return False
            self._spare -= 1
            self._unused_numbers.append(self._threads.pop(threading.current_thread()))
        return True

    def _wake(self) -> None:
        if not self._waking:
            self._waking = True
            self._call(Call.WORK)

    def _call(self, call: Call) -> None:
        with self._lock:
            if self._spare <= 0 and self._unused_numbers:
                self._add_thread()
            self._spare -= 1
        self._calls.put(call)

    def _add_thread(self) -> None:
        """Start a thread. At the system's limit, the running ones do the work. Called under the lock."""
        number = self._unused_numbers[-1]
        name = f"jmsclient-{self._name}-handler-{number}"
        # A daemon, because a handler that never returns must not keep the process alive after the grace period.
        thread = threading.Thread(target=self._serve, args=(IDLE_TIMEOUT,), name=name, daemon=True)
        self._threads[thread] = number  # before it runs, for `inside`
        try:
            thread.start()
        except RuntimeError:
            del self._threads[thread]
            if not self._threads:
                raise
        else:
            self._unused_numbers.pop()
            self._spare += 1

    def _run_all(self) -> None:
        works = self._works
        while works:
            try:
                item = works.popleft()
            except IndexError:
                break
            if works:
                self._wake()
            self._chain.execute(item)
            self._finished.append(item)
            self._wake_pipeline()

    def _share(self) -> None:
        """What the thread whose place was taken has not begun is for whoever is free."""
        here = self._here
        while here:
            try:
                self._works.append(here.popleft())
            except IndexError:  # that thread was faster
                break
        if self._works:
            self._wake()

    def _watch(self) -> Call:
        """While the pipeline's thread runs handlers: take its place where one is not quick. Returns what to do then."""
        quick = self.inline_mode
        call_seen = group_seen = -1
        looks = 0
        while quick.now:
            try:
                call = self._calls.get(timeout=LOOK)
            except queue.Empty:
                calls, groups = quick.calls, quick.groups
                looks = looks + 1 if groups == group_seen else 0
                if (calls == call_seen or looks >= LOOKS) and quick.take_over():
                    self._share()
                    assert self._resume_loop is not None
                    return Call.END if self._resume_loop() else Call.WORK
                call_seen, group_seen = calls, groups
            else:
                if call is Call.END:
                    return call
                with self._lock:
                    self._spare += 1  # this call has occupied no waiting thread
                self._waking = False  # before the next look at `now`: while that is true, whoever runs handlers needs no help
        return Call.WORK
