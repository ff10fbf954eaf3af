"""Helpers for chaos tests: worker processes that are killed and replaced, a sender of duplicates, and journal checks."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from jmsclient import Connection, Message
from jmsclient.exporters.journal_check import JournalCheck, Report
from tests.support.redis_forms import worker_url

PROGRAM = Path(__file__).with_name("chaos_program.py")
IDLE_SECONDS = 2.5
"""The seconds without journal writes after which workers count as idle. This exceeds the time that a message waits for a lease to
expire.
"""


class Fleet:
    """Runs `size` processes of chaos_program.py.

    `settings` are their environment variables. `ahead[n]` is the clock offset, in seconds, of worker n and its replacements.
    """

    def __init__(self, size: int, *arguments: str, ahead: tuple[float, ...] = (), **settings: str) -> None:
        self._command = [sys.executable, str(PROGRAM), *arguments]
        self._environment = {**os.environ, **settings}
        self._clock_offsets = ahead or (0.0,) * size
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115  # A file, because a full pipe would block the workers.
        self._running_pids: set[int] = set()
        self.kills = 0
        self.workers = [self._start(number) for number in range(size)]

    def _start(self, number: int) -> subprocess.Popen[bytes]:
        environment = {**self._environment, "CHAOS_AHEAD": str(self._clock_offsets[number])}
        return subprocess.Popen(list(map(worker_url, self._command)), env=environment, stdout=subprocess.PIPE, stderr=self._stderr)

    def wait_until_they_run(self) -> None:
        for worker in self.workers:
            self._wait_until_started(worker)

    def kill_one(self, *, wait: bool = True) -> None:
        """Kill a random worker and start a replacement. With `wait`, wait until the replacement runs, so the next kill cannot
        precede its start.
        """
        number = random.randrange(len(self.workers))
        self._check(self.workers[number])
        _end(self.workers[number])
        self.kills += 1
        self.workers[number] = self._start(number)
        if wait:
            self._wait_until_started(self.workers[number])

    def check(self) -> None:
        """Fail the test if any worker has exited by itself."""
        for worker in self.workers:
            self._check(worker)

    def _check(self, worker: subprocess.Popen[bytes]) -> None:
        if worker.poll() is not None:
            pytest.fail(f"a worker ended by itself with {worker.returncode}: {self._stderr_tail()}")

    def _wait_until_started(self, worker: subprocess.Popen[bytes]) -> None:
        assert worker.stdout is not None
        if worker.pid in self._running_pids:
            return
        if worker.stdout.readline() != b"running\n":
            pytest.fail(f"a worker does not run: {self._stderr_tail()}")
        self._running_pids.add(worker.pid)

    def _stderr_tail(self) -> str:
        self._stderr.seek(0)
        return self._stderr.read()[-4000:].decode()

    def end(self) -> None:
        for worker in self.workers:
            _end(worker)
        self._stderr.close()


def _end(worker: subprocess.Popen[bytes]) -> None:
    worker.kill()
    worker.communicate()


def send(connection: Connection, queue: str, names: list[str], repeated: int) -> None:
    """Send one message per name, and `repeated` duplicates that follow their originals by at most 100 positions."""
    order = [(float(position), name) for position, name in enumerate(names)]
    order += [(position + random.uniform(0.5, 100.0), name) for position, name in random.sample(order, repeated)]
    messages = [Message(name, properties={"uuid": name}) for _, name in sorted(order)]
    producer = connection.create_session().create_producer(queue)
    for start in range(0, len(messages), 1000):
        producer.send_many(messages[start : start + 1000])


def checked(journal: Path) -> Report:
    check = JournalCheck()
    check.read(journal.read_text(encoding="utf-8").splitlines())
    return check.report()


def quiet(journal: Path) -> bool:
    """Return whether the journal has been unchanged for longer than a lease."""
    return time.time() - journal.stat().st_mtime > IDLE_SECONDS
