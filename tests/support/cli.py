"""Runs the `jmsclient` command in tests."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO

import pytest

from jmsclient.system.lifeline import spawn
from jmsclient.worker.signal_handlers import SIGNAL_ECHO
from tests.support.fork_server import ForkedProcess, run_python
from tests.support.waiting import wait_until

STORE = "embedded:?store=shop.db"
HOLDER = f"""
from jmsclient import connect

with connect({STORE!r}) as connection:
    session = connection.create_session()
    print("holding", flush=True)
    for message in session.create_consumer("work"):
        print("worked", message.text, flush=True)
"""
PYTHON = [sys.executable, "-W", "error"]
COMMAND = [*PYTHON, "-m", "jmsclient"]


def environment(**variables: str) -> dict[str, str]:
    """Return the current environment without the `JMSCLIENT_` variables, plus the given variables."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("JMSCLIENT_")}
    return {**clean, "NO_COLOR": "1", "PYTHONUNBUFFERED": "1", **variables}


def json_lines(printed: str) -> list[dict[str, Any]]:
    """Parse the output of `--format json`, which has one object per line."""
    rows = [json.loads(line) for line in printed.splitlines()]
    assert all(isinstance(row, dict) for row in rows), printed
    return rows


@dataclass
class RunningCommand:
    """A running command. Its output goes to a file instead of a pipe, so waiting for a line cannot deadlock."""

    process: subprocess.Popen[bytes] | ForkedProcess
    output: Path
    lifeline: BinaryIO | None = None
    """A pipe to the process that replaces signals on Windows, which cannot send Ctrl-C to a single process."""
    is_signalled: bool = False

    def text(self) -> str:
        return self.output.read_text(encoding="utf-8")

    def wait_for(self, text: str, times: int = 1, timeout: float = 60.0) -> None:
        """Wait until the output contains `text` at least `times` times."""

        def is_printed() -> bool:
            if self.text().count(text) >= times:
                return True
            assert self.process.poll() is None, f"exited with {self.process.returncode} before printing {text!r}:\n{self.text()}"
            return False

        wait_until(is_printed, timeout, message=lambda: f"did not print {text!r} {times} times:\n{self.text()}")

    def signal(self, number: signal.Signals, *, at_once: bool = False) -> None:
        """Send a signal. Unless `at_once`, first wait until it no longer counts as the same request as an earlier one."""
        if self.is_signalled and not at_once:
            time.sleep(SIGNAL_ECHO + 0.1)
        self.is_signalled = True
        if self.lifeline is None:
            self.process.send_signal(number)
        else:
            self.lifeline.close()

    def wait_for_exit(self, timeout: float = 60.0) -> int:
        return self.process.wait(timeout)


@dataclass
class CommandLine:
    """Runs the `jmsclient` command in one folder."""

    folder: Path
    forks: bool = False
    """Whether background programs are forked from a process that has imported the library, instead of starting Python."""
    started: list[RunningCommand] = field(default_factory=list)

    def __call__(self, *arguments: str, stdin: bytes = b"", **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a command and wait for it to exit."""
        return run_python("-m", "jmsclient", *arguments, folder=self.folder, environment=environment(**variables), stdin=stdin)

    def start(self, *arguments: str, **variables: str) -> RunningCommand:
        """Start a command in the background."""
        return self._start(["-m", "jmsclient", *arguments], f"output-{len(self.started)}.txt", environment(**variables))

    def run_script(self, name: str, text: str) -> RunningCommand:
        """Save a Python script and start it in the background."""
        return self._start([str(self.write(f"{name}.py", text))], f"output-{name}.txt", environment())

    def _start(self, arguments: list[str], output: str, variables: dict[str, str]) -> RunningCommand:
        with (self.folder / output).open("wb") as file:
            options = {"cwd": self.folder, "stdout": file, "stderr": file}
            if sys.platform == "win32":
                process, lifeline = spawn([*PYTHON, *arguments], variables, **options)
            elif self.forks:
                streams = [Path(os.devnull), self.folder / output, self.folder / output]
                process, lifeline = ForkedProcess(arguments, self.folder, variables, streams), None
            else:
                process, lifeline = subprocess.Popen([*PYTHON, *arguments], env=variables, **options), None
        running = RunningCommand(process, self.folder / output, lifeline)
        self.started.append(running)
        return running

    def start_store_owner(self) -> RunningCommand:
        """Start a process that holds the store at `STORE` and consumes the queue `work`."""
        running = self.run_script("holder", HOLDER)
        running.wait_for("holding")
        return running

    def write(self, name: str, text: str) -> Path:
        path = self.folder / name
        path.write_text(text, encoding="utf-8")
        return path

    def files(self) -> list[str]:
        """Return the names of the files in the folder, except captured output and `__pycache__`."""
        return sorted(
            path.name for path in self.folder.iterdir() if path.name != "__pycache__" and not path.name.startswith("output-")
        )


@pytest.fixture
def jmsclient(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[CommandLine]:
    """Yield a command line. The `slow` and `real` tests start new interpreters, so they also cover a program's startup and exit."""
    is_quick = not any(map(request.node.get_closest_marker, ("slow", "real")))
    commands = CommandLine(tmp_path, forks=is_quick and sys.platform == "linux")
    yield commands
    for running in commands.started:
        if running.process.poll() is None:
            running.process.kill()
            running.process.wait(10)
        if running.lifeline is not None:
            running.lifeline.close()
