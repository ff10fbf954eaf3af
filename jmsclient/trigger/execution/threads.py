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

from jmsclient.trigger.execution.batch import Job
from jmsclient.trigger.execution.call_chain import CallChain

FAST_GROUP_SECONDS = 0.001
"""Seconds in which a group is back if its handlers are quick."""
MIN_FAST_GROUPS = 4
"""After this many such groups in a row the pipeline's thread runs the next ones."""
CHECK_INTERVAL = 0.01
"""Seconds from one look of the watcher to the next."""
MAX_CHECKS_PER_GROUP = 10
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
        self._timer = seconds
        self.active = False
        """Whether the pipeline's thread runs the next group."""
        self.calls = 0
        """How many calls the pipeline's thread has begun; whoever begins one adds to it."""
        self.groups = 0
        self._fast_groups = 0
        self._dispatched_at: float | None = None
        self._lock = threading.Lock()  # guards `running_thread`
        self.running_thread: int | None = None
        """The thread that runs a group, and has the pipeline."""

    def on_dispatched(self) -> None:
        """A group goes to the handler threads."""
        if self._dispatched_at is None:
            self._dispatched_at = self._timer()

    def on_group_finished(self) -> bool:
        """All that was given is back. True: the pipeline's thread is to run the next, and somebody has to watch."""
        if self._dispatched_at is None:
            return False
        seconds, self._dispatched_at = self._timer() - self._dispatched_at, None
        self._fast_groups = self._fast_groups + 1 if seconds <= FAST_GROUP_SECONDS else 0
        self.active = self._fast_groups >= MIN_FAST_GROUPS
        return self.active

    def deactivate(self) -> None:
        """Nothing is left to do, so that nobody need watch; or a handler was not quick."""
        self.active = False
        self._fast_groups = 0

    def enter(self) -> None:
        """The pipeline's thread begins to run a group."""
        self.calls += 1
        self.groups += 1
        self._dispatched_at = self._timer()
        with self._lock:
            self.running_thread = threading.get_ident()

    def leave(self) -> bool:
        """The pipeline's thread has run its group. False: meanwhile the watcher has taken the pipeline over, and nothing of it
        may be touched any more."""
        with self._lock:
            if self.running_thread != threading.get_ident():
                return False
            self.running_thread = None
        if self._dispatched_at is not None and self._timer() - self._dispatched_at > FAST_GROUP_SECONDS:
            self.deactivate()
        self._dispatched_at = None
        return True

    def take_over(self) -> bool:
        """The pipeline's thread is inside a call for too long: True where the caller has the pipeline from now on."""
        with self._lock:
            if self.running_thread is None:
                return False
            self.running_thread = None
        self._dispatched_at = None
        self.deactivate()
        return True


class ThreadCommand(Enum):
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
        concurrency: int,
        chain: CallChain,
        finished: deque[Job],
        wake: Callable[[], None],
        *,
        is_adaptive: bool = False,
    ) -> None:
        self._chain = chain
        self._finished = finished
        self._wake_pipeline = wake
        self._is_adaptive = is_adaptive and concurrency > 1
        self.inline_mode = InlineMode()
        self._jobs: deque[Job] = deque()  # append and popleft are atomic: no lock
        self._inline_jobs: deque[Job] = deque()
        """What is not begun of the group that `run_inline` runs. No handler thread takes from it before it takes the pipeline's
        place: there would be one call too many, and perhaps nobody left to watch."""
        self._resume_loop: ResumeLoop | None = None  # of the latest `run_inline`
        self._commands: queue.SimpleQueue[ThreadCommand] = queue.SimpleQueue()
        self._waking = False
        """A thread was woken and has not looked yet; stored before the wake and cleared before the look, so none is missed."""
        self._name = name
        self._lock = threading.Lock()  # guards the next three
        self._threads: dict[threading.Thread, int] = {}
        """The running threads and their numbers."""
        self._unused_numbers = list(range(concurrency, 0, -1))
        self._spare_threads = 0
        """The threads that wait for a call, less the calls that wait for a thread."""

    @property
    def owns_current_thread(self) -> bool:
        """True on one of these threads."""
        return threading.current_thread() in self._threads

    def begin(self) -> None:
        """Do nothing, because threads start on demand."""

    def start(self, jobs: Sequence[Job]) -> None:
        """Have these run, in order, by whoever is free."""
        self.inline_mode.on_dispatched()
        self._jobs.extend(jobs)
        if jobs:
            self._wake()

    def on_all_finished(self) -> None:
        """All that was started has been run."""
        if self._is_adaptive and self.inline_mode.on_group_finished():
            self._send_command(ThreadCommand.WATCH)

    def run_inline(self, jobs: Sequence[Job], resume_loop: ResumeLoop) -> bool:
        """Run these on the calling thread, which runs the pipeline's loop.

        If a call is slow, a handler thread calls `resume_loop`. This method then returns False, and its caller must `serve`.
        """
        execute, finished, mode, thread_id = self._chain.execute, self._finished, self.inline_mode, threading.get_ident()
        inline_jobs = self._inline_jobs = deque(jobs)
        self._resume_loop = resume_loop
        mode.enter()
        while inline_jobs:
            try:
                job = inline_jobs.popleft()
            except IndexError:
                break
            mode.calls += 1
            execute(job)
            finished.append(job)
            if mode.running_thread != thread_id:  # whoever has the pipeline now may wait for it
                self._wake_pipeline()
        return mode.leave()

    def stop(self, timeout: float | None) -> None:
        """End them; what none of them has begun is not begun any more, for nobody hears of its end."""
        self._jobs.clear()
        self._commands.put(ThreadCommand.END)
        with self._lock:
            self._unused_numbers.clear()
            threads = list(self._threads)
        for thread in threads:
            if thread is not threading.current_thread():  # one of them may have the pipeline
                thread.join(timeout)

    def serve(self) -> None:
        """Make the pipeline's original thread a handler thread, until `stop`."""
        with self._lock:
            self._spare_threads += 1
        self._serve(None)

    def _serve(self, idle_timeout: float | None) -> None:
        while True:
            try:
                command = self._commands.get(timeout=idle_timeout)
            except queue.Empty:
                if self._retire():
                    return
                continue
            if command is ThreadCommand.WATCH:
                command = self._watch()
            if command is ThreadCommand.END:
                self._commands.put(command)  # for the next thread
                return
            self._waking = False
            self._run_all()
            with self._lock:
                self._spare_threads += 1

    def _retire(self) -> bool:
        """Remove the current thread, unless a call is counting on it."""
        with self._lock:
            if self._spare_threads <= 0:
                return False
            self._spare_threads -= 1
            self._unused_numbers.append(self._threads.pop(threading.current_thread()))
        return True

    def _wake(self) -> None:
        if not self._waking:
            self._waking = True
            self._send_command(ThreadCommand.WORK)

    def _send_command(self, command: ThreadCommand) -> None:
        with self._lock:
            if self._spare_threads <= 0 and self._unused_numbers:
                self._add_thread()
            self._spare_threads -= 1
        self._commands.put(command)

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
            self._spare_threads += 1

    def _run_all(self) -> None:
        jobs = self._jobs
        while jobs:
            try:
                job = jobs.popleft()
            except IndexError:
                break
            if jobs:
                self._wake()
            self._chain.execute(job)
            self._finished.append(job)
            self._wake_pipeline()

    def _share_inline_jobs(self) -> None:
        """What the thread whose place was taken has not begun is for whoever is free."""
        inline_jobs = self._inline_jobs
        while inline_jobs:
            try:
                self._jobs.append(inline_jobs.popleft())
            except IndexError:  # that thread was faster
                break
        if self._jobs:
            self._wake()

    def _watch(self) -> ThreadCommand:
        """While the pipeline's thread runs handlers: take its place where one is not quick. Returns what to do then."""
        mode = self.inline_mode
        last_calls = last_groups = -1
        checks = 0
        while mode.active:
            try:
                command = self._commands.get(timeout=CHECK_INTERVAL)
            except queue.Empty:
                calls, groups = mode.calls, mode.groups
                checks = checks + 1 if groups == last_groups else 0
                if (calls == last_calls or checks >= MAX_CHECKS_PER_GROUP) and mode.take_over():
                    self._share_inline_jobs()
                    assert self._resume_loop is not None
                    return ThreadCommand.END if self._resume_loop() else ThreadCommand.WORK
                last_calls, last_groups = calls, groups
            else:
                if command is ThreadCommand.END:
                    return command
                with self._lock:
                    self._spare_threads += 1  # this call has occupied no waiting thread
                self._waking = False  # before the next look at `now`: while that is true, whoever runs handlers needs no help
        return ThreadCommand.WORK
