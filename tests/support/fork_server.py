"""Runs Python programs in processes that are forked from a server which has already imported the library.

A short program spends most of its time on imports, and the tests run hundreds of programs. `run_python` replaces `subprocess.run`
for them, and `ForkedProcess` replaces `subprocess.Popen`. Use `subprocess` for a program that needs input while it runs.

A server is this file, run as a program, and runs one program at a time. Each line on its stdin describes a program as JSON. The
server responds with the process id, and later with the exit code or the negated number of the signal that ended the program.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import importlib
import io
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType

PRELOADED_MODULES = (
    "jmsclient.cli.main",
    "jmsclient.history.sql.sqlite",
    "jmsclient_embedded.transport",
    "jmsclient_embedded.attach.connector",
    "jmsclient_embedded.attach.server",
)
PYTHON = (sys.executable, "-W", "error")
"""The Python command. Warnings are errors."""
TIMEOUT = 100
"""Seconds that a program may take before it is killed."""


def run_python(
    *arguments: str, folder: Path | None = None, environment: dict[str, str] | None = None, stdin: bytes = b""
) -> subprocess.CompletedProcess[str]:
    """Run a program until it exits. `arguments` are `-m MODULE`, `-c TEXT` or a file, followed by the program's own arguments."""
    if sys.platform != "linux":  # Windows cannot fork, and the system libraries of macOS are not fork-safe.
        command = [*PYTHON, *arguments]
        done = subprocess.run(command, cwd=folder, env=environment, input=stdin, capture_output=True, timeout=TIMEOUT)
        output = (data.decode().replace("\r\n", "\n") for data in (done.stdout, done.stderr))
        return subprocess.CompletedProcess(arguments, done.returncode, *output)
    with tempfile.TemporaryDirectory(prefix="forked-") as scratch:
        files = [Path(scratch, name) for name in ("stdin", "stdout", "stderr")]
        for file, content in zip(files, (stdin, b"", b""), strict=True):
            file.write_bytes(content)
        process = ForkedProcess(arguments, folder or Path.cwd(), environment or dict(os.environ), files)
        try:
            code = process.wait(TIMEOUT)
        finally:
            process.kill()
            process.wait(TIMEOUT)
        return subprocess.CompletedProcess(arguments, code, *(file.read_text(encoding="utf-8") for file in files[1:]))


_idle_servers: list[subprocess.Popen[bytes]] = []


def _take_server() -> subprocess.Popen[bytes]:
    """Return a fork server that runs no program, and start one if all are busy."""
    try:
        return _idle_servers.pop()
    except IndexError:
        server = subprocess.Popen([*PYTHON, __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        atexit.register(server.communicate)
        return server


class ForkedProcess:
    """A running program, with the methods of `subprocess.Popen` that wait and signal. `streams` are three existing files."""

    def __init__(self, arguments: Sequence[str], folder: Path, environment: dict[str, str], streams: Sequence[Path]) -> None:
        self.args = arguments
        self.returncode: int | None = None
        self._server = _take_server()
        self._server.stdin.write(json.dumps([arguments, str(folder), environment, list(map(str, streams))]).encode() + b"\n")
        self.pid = int(self._server.stdout.readline())

    def poll(self, timeout: float = 0) -> int | None:
        if self.returncode is None:
            poller = select.poll()
            poller.register(self._server.stdout, select.POLLIN)
            if poller.poll(timeout * 1000):
                self.returncode = int(self._server.stdout.readline())
                _idle_servers.append(self._server)
        return self.returncode

    def wait(self, timeout: float) -> int:
        if (code := self.poll(timeout)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _next_program() -> tuple[list[str], str, dict[str, str], list[str]] | None:
    """Fork a child for each request. Return the request in the child, and None in the server when stdin ends."""
    for line in sys.stdin:
        child = os.fork()
        if not child:
            return tuple(json.loads(line))
        print(child, flush=True)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
    return None


def _run_program(arguments: list[str], folder: str, environment: dict[str, str], files: list[str]) -> None:
    """Run a program in this process as if Python had been started for it."""
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    for number, path in enumerate(files):
        opened = os.open(path, os.O_RDWR | os.O_APPEND)
        os.dup2(opened, number)
        os.close(opened)
    sys.stdin = os.fdopen(0, encoding="utf-8", closefd=False)
    if (unbuffered := environment.get("PYTHONUNBUFFERED")) is not None:
        sys.stdout = io.TextIOWrapper(io.FileIO(1, "w", closefd=False), encoding="utf-8", write_through=bool(unbuffered))
    match arguments:
        case ["-c", text, *_]:
            sys.argv, sys.path[0], file = arguments[1:], "", "<string>"
            sys.argv[0] = "-c"
        case ["-m", module, *more]:
            file = str(importlib.import_module(f"{module}.__main__").__file__)
            sys.argv, sys.path[0], text = [file, *more], folder, Path(file).read_text(encoding="utf-8")
        case [file, *_]:
            sys.argv, sys.path[0], text = arguments, str(Path(file).parent), Path(file).read_text(encoding="utf-8")
    main = sys.modules["__main__"] = ModuleType("__main__")
    main.__dict__["__file__"] = file
    exec(compile(text, file, "exec"), main.__dict__)


def _exit_immediately(codes: list[int]) -> None:
    """Exit immediately if the program has set an exit code. Interpreter shutdown takes longer than most programs do."""
    if codes:
        gc.collect()  # unclosed resources must still cause warnings
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(codes[0])


if __name__ == "__main__":
    exit_codes: list[int] = []
    atexit.register(_exit_immediately, exit_codes)  # Register this before the library registers its handlers, so that it runs last.
    for name in PRELOADED_MODULES:
        importlib.import_module(name)
    from jmsclient.cli.main import COMMANDS
    from jmsclient.selector import compile_selector

    compile_selector("a = 1")  # builds the parser
    for target in COMMANDS.values():
        importlib.import_module(target.partition(":")[0])
    gc.freeze()  # Otherwise each child copies the memory pages that its garbage collector scans.
    program = _next_program()
    if program is not None:
        try:
            _run_program(*program)
            sys.exit(0)
        except SystemExit as end:
            if isinstance(end.code, int):
                exit_codes.append(end.code)
            raise
