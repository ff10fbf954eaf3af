"""Runs the soak service with `jmsclient run`, and reads its logs."""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from tests.scenarios.chaos.chain import TIMEOUT
from tests.scenarios.soak.traffic import FEEDS
from tests.support.brokers.launching import die_with_parent

ROOT = Path(__file__).resolve().parents[3]
JVM_OPTIONS = (
    "-XX:TieredStopAtLevel=1",
    "-XX:ActiveProcessorCount=2",  # with many cores, the Java client's thread pools would take most of a run to fill
    "-XX:SoftRefLRUPolicyMSPerMB=0",  # this option and the next make a collection free all that it can
    "-XX:MarkSweepDeadRatio=0",
)


class SoakError(Exception):
    """Raised if the worker exits or hangs, so that the run cannot continue."""


class WorkerProcess:
    """The worker, as a context manager. Logs go to `folder`."""

    def __init__(self, folder, url, history):
        self._folder = folder
        self._arguments = ["tests.scenarios.soak.service:create_worker", "--app-dir", ROOT, "--url", url, "--history", history]
        self._output = folder / "worker.log"
        self._positions = dict.fromkeys(["samples.jsonl", *(f"{feed.name}.runs" for feed in FEEDS)], 0)

    def __enter__(self):
        for name in self._positions:
            (self._folder / name).touch()
        command = [*die_with_parent(), sys.executable, "-m", "jmsclient", "run", *self._arguments]
        environment = os.environ | {"JMSCLIENT_JVM_OPTIONS": " ".join(JVM_OPTIONS)}
        with ExitStack() as stack, self._output.open("wb") as output:
            streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": output}
            self._process = stack.enter_context(subprocess.Popen(command, cwd=self._folder, env=environment, bufsize=0, **streams))
            stack.callback(self._process.kill)
            self.wait(lambda: "' runs " in self._output.read_text(), "start")
            self._running = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._running.close()

    def new_runs(self, feed):
        """Return the numbers of the feed's messages that have run since the last call."""
        return [int(line) for line in self._new_lines(f"{feed.name}.runs")]

    def sample(self):
        """Return the sizes of what the worker holds."""
        self._process.stdin.write(b"?")
        (line,) = self.wait(lambda: self._new_lines("samples.jsonl"), "report its sizes")
        return json.loads(line)["sizes"]

    def wait(self, condition, action):
        """Return the first true result of `condition`, which shows that the worker has done `action`. Raises SoakError."""
        deadline = time.monotonic() + 2 * TIMEOUT
        while self._process.poll() is None:
            if result := condition():
                return result
            if time.monotonic() > deadline:
                raise SoakError(f"the worker did not {action} within {2 * TIMEOUT:g} s; see {self._output}")
            time.sleep(0.25)
        raise SoakError(f"the worker exited with code {self._process.returncode}; see {self._output}")

    def stop(self):
        """Stop the worker gracefully. Raises SoakError."""
        self._process.terminate()
        try:
            code = self._process.wait(TIMEOUT)
        except subprocess.TimeoutExpired as error:
            raise SoakError(f"the worker did not stop within {TIMEOUT:g} s; see {self._output}") from error
        if code:
            raise SoakError(f"the worker stopped with code {code}; see {self._output}")

    def _new_lines(self, name):
        with (self._folder / name).open("rb") as file:
            file.seek(self._positions[name])
            *lines, incomplete = file.read().split(b"\n")
            self._positions[name] = file.tell() - len(incomplete)
        return lines
