"""Downloads real brokers, starts them on free ports and stops them.

Archives are downloaded with `mvn` and unpacked once into a cache (`JMSCLIENT_TEST_CACHE`, by default `~/.cache/jmsclient-tests`). A
broker writes to a folder of the test run and listens only on the loopback interface.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

from jmsclient import InvalidDestinationError, connect
from tests.support import versions

USER = "tester"
PASSWORD = "s3cret/@:%41+"  # contains characters that need escaping in a URL
_PORTS = range(10_000, 32_768)  # below the ephemeral ports of Linux, macOS and Windows
_chosen_ports: set[int] = set()
_CLASSPATH = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:build-classpath"
_GET = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:get"


class NotAvailable(Exception):  # noqa: N818  it is a reason to skip, not a failure
    """Raised if a broker cannot be started on this machine."""


def cache() -> Path:
    folder = Path(os.environ.get("JMSCLIENT_TEST_CACHE") or Path.home() / ".cache" / "jmsclient-tests")
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def need(program: str) -> str:
    path = shutil.which(program)
    if path is None:
        raise NotAvailable(f"{program} is not installed")
    return path


@contextmanager
def _cache_lock() -> Iterator[None]:
    """Lock the cache, so that no other test process uses a partly downloaded or compiled file."""
    import fcntl  # unavailable on Windows, where tests get their brokers by URL

    with (cache() / "lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


@_cache_lock()
def archive(group: str, artifact: str, version: str, classifier: str, extension: str) -> Path:
    """Return the path of a Maven artifact. Download it if it is not in the local repository."""
    local = Path.home() / ".m2" / "repository" / group.replace(".", "/") / artifact / version
    file = local / f"{artifact}-{version}{classifier and '-'}{classifier}.{extension}"
    if not file.exists():
        coordinates = f"{group}:{artifact}:{version}:{extension}:{classifier}".rstrip(":")
        maven = [need("mvn"), "-q", "-B", _GET, f"-Dartifact={coordinates}", "-Dtransitive=false"]
        done = subprocess.run(maven, cwd=cache(), capture_output=True, text=True, timeout=600, check=False)
        if not file.exists():
            raise NotAvailable(f"{artifact} {version} cannot be fetched: {done.stdout[-500:]}{done.stderr[-500:]}")
    return file


def unpacked(file: Path, name: str, strip: int = 1) -> Path:
    """Unpack an archive once, without its first `strip` path components, and return the folder. The folder appears atomically."""
    target = cache() / name
    if not target.exists():
        part = Path(tempfile.mkdtemp(dir=cache()))
        subprocess.run([need("tar"), "-xf", file, "-C", part, f"--strip-components={strip}", "--no-same-owner"], check=True)
        try:
            part.rename(target)
        except OSError:  # another process unpacked the archive first
            shutil.rmtree(part)
    return target


@_cache_lock()
def compiled(pom: Path, source: Path, name: str) -> str:
    """Compile a single-file Java program, and return its class path with the dependencies from `pom`.

    The cache has a folder for each combination of the two files and the versions that `pom` names.
    """
    properties = [f"-D{key}={getattr(versions, key)}" for key in re.findall(r"\$\{(\w+)}", pom.read_text())]
    digest = hashlib.sha256(pom.read_bytes() + source.read_bytes() + " ".join(properties).encode()).hexdigest()
    target = cache() / f"{name}-{digest[:12]}"
    listing = target / "classpath.txt"
    if not (target / f"{source.stem}.class").exists():
        target.mkdir(exist_ok=True)
        maven = [need("mvn"), "-q", "-B", "-f", str(pom), _CLASSPATH, f"-Dmdep.outputFile={listing}", *properties]
        for command in (maven, None):
            arguments = command or [need("javac"), "-proc:none", "-cp", listing.read_text(), "-d", str(target), str(source)]
            done = subprocess.run(arguments, cwd=target, capture_output=True, text=True, timeout=600, check=False)
            if done.returncode:
                raise NotAvailable(f"{source.name} cannot be made: {done.stdout[-500:]}{done.stderr[-500:]}")
    return f"{target}:{listing.read_text().strip()}"


@_cache_lock()
def conda_prefix(package: str, version: str) -> Path:
    """Install a conda-forge package into the cache, once, and return its prefix."""
    prefix = cache() / f"{package}-{version}"
    # A marker file shows that the installation is complete, because a conda prefix cannot be renamed into place.
    complete = prefix / ".complete"
    if not complete.exists():
        shutil.rmtree(prefix, ignore_errors=True)
        command = [need("micromamba"), "create", "-qy", "-p", str(prefix), "--override-channels", "-c", "conda-forge"]
        done = subprocess.run([*command, f"{package}={version}"], capture_output=True, text=True, timeout=600, check=False)
        if done.returncode:
            raise NotAvailable(f"{package} {version} cannot be installed: {done.stdout[-500:]}{done.stderr[-500:]}")
        complete.touch()
    return prefix


class Broker(ABC):
    """A broker process. A session fixture creates it, and tests share it but use their own queues."""

    name: str
    dead_letter_queues: tuple[str, ...] = ()
    """The queues to which the broker moves the rejected and expired messages of all other queues."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.user = USER
        self.password = PASSWORD
        self.port = free_port()
        self.log = folder / "log.txt"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"amqp://{self.user}:{quote(self.password, safe='')}@127.0.0.1:{self.port}"

    @abstractmethod
    def prepare(self) -> None:
        """Download the broker and write its configuration. Raises NotAvailable."""

    @abstractmethod
    def command(self) -> Sequence[str]:
        """Return the command that runs the broker."""

    @abstractmethod
    def ready(self) -> bool:
        """Return whether the broker has logged that it is ready and its port is open."""

    def environment(self) -> dict[str, str]:
        return dict(os.environ)

    def start(self) -> None:
        """Start the broker with its stored data, and wait until it is ready."""
        self.launch()
        self.wait_until_ready()

    def launch(self) -> None:
        """Start the process without waiting for it."""
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                [*die_with_parent(), *self.command()], stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder,
                env=self.environment(), start_new_session=True,
            )  # fmt: skip

    def wait_until_ready(self) -> None:
        self._wait(self.ready, 240)

    def stop(self, timeout: float = 8) -> None:
        """Stop the broker gracefully, and kill it if it is still running after `timeout` seconds."""
        if self._process is not None and self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGTERM)
            try:
                self._process.wait(timeout)
            except subprocess.TimeoutExpired:
                self.kill()
        self._process = None

    def kill(self) -> None:
        """Kill the broker with SIGKILL."""
        if self._process is not None:
            if self._process.poll() is None:
                os.killpg(self._process.pid, signal.SIGKILL)
                self._process.wait(20)
            self._process = None

    def reset(self) -> None:
        """Start or thaw the broker if a test has left it killed or frozen, and delete the dead letters."""
        if self._process is None or self._process.poll() is not None:
            self.start()
        self.send_signal(signal.SIGCONT)
        if self.dead_letter_queues:
            with connect(f"{self.url}?declare=no") as connection, connection.create_session() as session:
                for queue in self.dead_letter_queues:
                    with suppress(InvalidDestinationError), session.create_consumer(queue) as consumer:  # it may not exist yet
                        list(iter(consumer.receive_no_wait, None))

    def store_declarations(self) -> None:  # noqa: B027  # most brokers need no action
        """Make the queues declared so far survive a `kill`."""

    @property
    def process_group(self) -> int:
        assert self._process is not None
        return self._process.pid

    def send_signal(self, number: int) -> None:
        """Send a signal to the broker's process group. SIGSTOP simulates an unresponsive broker."""
        os.killpg(self.process_group, number)

    def logged(self, text: str) -> bool:
        return text in self.log.read_text(errors="replace")

    def _wait(self, condition: Callable[[], bool], timeout: float) -> None:
        end = time.monotonic() + timeout
        while not condition():
            assert self._process is not None
            exited = self._process.poll() is not None
            if exited or time.monotonic() > end:
                self.kill()
                output = self.log.read_text(errors="replace")
                raise AssertionError(f"{self.name} {'died' if exited else 'is not ready'}:\n{output[:2000]}\n…\n{output[-2000:]}")
            time.sleep(0.05)


def die_with_parent() -> list[str]:
    """Return a command prefix that terminates the child process when this process dies, or an empty list if that is unsupported.

    The hang watchdog ends the whole test process, which would leave its children running. The prefix is used only on the main
    thread, because the child is signalled when the thread that started it exits.
    """
    setpriv = shutil.which("setpriv")
    if setpriv is None or threading.current_thread() is not threading.main_thread():
        return []
    return [setpriv, "--pdeathsig", "TERM"]


def free_port() -> int:
    """Return a free port that neither the system nor another test process hands out, because a server takes seconds to listen."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    while True:
        port = secrets.choice(_PORTS[worker::workers])
        if port not in _chosen_ports:
            _chosen_ports.add(port)
            with suppress(OSError), socket.create_server(("127.0.0.1", port)):
                return port


def listening(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), timeout=1).close()
    except OSError:
        return False
    return True
