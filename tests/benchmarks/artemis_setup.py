"""Starts Artemis and the Java client for the broker benchmarks, and pins them to CPU cores.

Both processes are stopped when the program exits. If Java or Maven is missing, the functions raise BenchmarkSkipped.
"""

from __future__ import annotations

import atexit
import itertools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path

from bench_pairs import BenchmarkSkipped

from tests.support.brokers.artemis import Artemis
from tests.support.brokers.launching import NotAvailable, compiled

CORES = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
CLIENT, BROKER = CORES[:1], CORES[1:2]
_JAVA = Path(__file__).parents[1] / "support" / "brokers" / "java"
_numbers = itertools.count(1)


@contextmanager
def pinned_to(cores: Sequence[int]) -> Iterator[None]:
    """Pin this thread, and the threads and processes that it starts, to `cores`. Do nothing on a single-core machine."""
    if len(CORES) < 2:
        yield
        return
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, CORES)


class BenchArtemis(Artemis):
    """An Artemis that is tuned for speed: no authentication, no duplicate detection, the default JIT compilers and a large heap.

    With `persistent`, a send is confirmed once it is on disk. Otherwise the broker does not use the disk.
    """

    def __init__(self, folder: Path, *, persistent: bool) -> None:
        super().__init__(folder)
        self._persistent = persistent
        self.warm = False
        """Whether the broker's JIT compiler has been warmed up."""

    @property
    def url(self) -> str:
        return f"amqp://127.0.0.1:{self.port}"

    @property
    def tls_url(self) -> str:
        return f"amqps://bench:bench@127.0.0.1:{self.tls_port}?ca_file={self.certificates / 'ca.pem'}"

    def prepare(self) -> None:
        super().prepare()
        replacements = {
            "<persistence-enabled>true<": f"<persistence-enabled>{str(self._persistent).lower()}<",
            "<journal-type>": "<security-enabled>false</security-enabled><journal-type>",
            "protocols=AMQP;": "protocols=AMQP,CORE;amqpDuplicateDetection=false;",
            "<journal-file-size>1M<": "<journal-file-size>10M<",
            "<journal-datasync>false<": "<journal-datasync>true<",
        }
        self.edit_settings(replacements)

    def command(self) -> Sequence[str]:
        arguments = super().command()
        heap_options = ("-Xms1G", "-Xmx4G")
        return [arguments[0], *heap_options, *(word for word in arguments[1:] if not word.startswith(("-Xm", "-XX:")))]


_running: dict[bool, BenchArtemis] = {}


def broker(*, persistent: bool = False) -> BenchArtemis:
    """Return the running broker. Replace it first if its persistence setting differs."""
    if persistent in _running:
        return _running[persistent]
    _stop()
    server = BenchArtemis(Path(tempfile.mkdtemp(prefix="jmsclient-bench-")), persistent=persistent)
    _running[persistent] = server
    try:
        server.prepare()
        with pinned_to(BROKER):
            server.start()
    except NotAvailable as reason:
        _stop()
        raise BenchmarkSkipped(f"Artemis cannot be started here: {reason}") from reason
    return server


@atexit.register
def _stop() -> None:
    while _running:
        _, server = _running.popitem()
        server.kill()
        shutil.rmtree(server.folder, ignore_errors=True)


def new_queue() -> str:
    """Return a queue name that no measurement has used."""
    return f"bench.{next(_numbers)}"


class JavaPeer:
    """The Java client. One JVM runs all measurements, so that its JIT compiler stays warm."""

    def __init__(self) -> None:
        classpath = compiled(_JAVA / "pom-bench.xml", _JAVA / "BenchPeer.java", "bench-peer")
        arguments = ["java", "-Xms1G", "-Xmx1G", "-cp", classpath, "BenchPeer"]
        with pinned_to(CLIENT):
            self._process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        atexit.register(self._end)

    def run(self, *arguments: object) -> tuple[float, float]:
        """Run a task of BenchPeer.java, and return its elapsed seconds and CPU seconds."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(" ".join(map(str, arguments)) + "\n")
        self._process.stdin.flush()
        response = self._process.stdout.readline().split()
        assert len(response) == 2, f"the Java client ended: {' '.join(map(str, arguments))}"
        return float(response[0]), float(response[1])

    def _end(self) -> None:
        self._process.kill()
        self._process.communicate()  # closes the pipes too


@lru_cache(maxsize=1)
def java() -> JavaPeer:
    """Return the Java client, starting it on first use."""
    try:
        return JavaPeer()
    except NotAvailable as reason:
        raise BenchmarkSkipped(f"there is no Java client to measure against: {reason}") from reason
