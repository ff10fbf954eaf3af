"""Runs scenes in a child process, which is replaced after a failure so that no stuck worker disturbs the next scene.

Scenes that pass share the process, because starting Java takes longer than most scenes.
"""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from dataclasses import replace
from multiprocessing import Pipe
from pathlib import Path
from typing import NamedTuple

from jmsclient import ConfigurationError
from jmsclient.settings import CONFIG_VARIABLE, VARIABLES
from tests.support.import_path import python_path

PASSED, FALLBACK, FAILED, NOT_APPLICABLE = "passed", "fallback", "failed", "not applicable"
NOT_RUN = "not run"
SCENE_TIMEOUT = 100.0
STEP_TIMEOUT = 45.0
"""Seconds for each check before the scenes, and for each step of a clean-up."""
DELAYS_PER_CALL = 6
"""Each timeout grows by this many redelivery delays."""


class Result(NamedTuple):
    outcome: str
    detail: str = ""
    log: str = ""
    timed_out: bool = False


class Runner:
    """A context manager that refuses unsuitable queues on entry, with ConfigurationError, and cleans up on exit."""

    def __init__(self, target, folder):
        self.provider = ""
        self.clean_up_errors = {}
        """The errors of the latest clean-up, by step."""
        self._target = target
        self._root = folder
        self._log = folder / "log.txt"
        self._process = None
        self._needs_clean_up = self._has_failed = False

    def __enter__(self):
        self._target.check()
        self._check("check_history")
        self.provider = self._check("check_empty")
        self._check("check_drained")  # if a worker could not write to its error destination, it would use the broker's own
        self._target = replace(self._target, redelivery_delay=float(self._check("measure_delay")))
        return self

    def __exit__(self, *_):
        try:
            self._needs_clean_up |= self._has_failed  # a killed process's messages may have returned late
            self._needs_clean_up |= any(self._root.glob("*/subscription"))  # the user may not be allowed to delete one
            self.recover()
        finally:
            self._kill()

    @property
    def redelivery_delay(self):
        return self._target.redelivery_delay

    def run(self, name, timeout=SCENE_TIMEOUT):
        """Run one scene and return its `Result`."""
        self.recover()
        self._needs_clean_up = True  # also if the call is interrupted
        result = self._call("play", name, timeout=timeout)
        if result.outcome == PASSED and result.detail:
            result = result._replace(outcome=FALLBACK)
        self._needs_clean_up = result.outcome == FAILED
        self._has_failed |= self._needs_clean_up
        return result

    def recover(self):
        """If the last scene failed, delete its subscription and its messages, including the parked ones."""
        if self._needs_clean_up:
            self.clean_up_errors = {}
            for action in ("unsubscribe", "purge", "settle"):
                result = self._call(action)
                if result.outcome == FAILED:
                    self.clean_up_errors[action] = result.detail
            self._needs_clean_up = False

    def stray_queues(self):
        """Return the names of the queues that the broker may have created for the scenes, and that they could not delete."""
        return sorted(name for record in self._root.glob("*/strays") for name in record.read_text().splitlines())

    def _check(self, action):
        result = self._call(action)
        if result.outcome != PASSED:
            raise ConfigurationError(result.detail)
        return result.detail

    def _call(self, action, *arguments, timeout=STEP_TIMEOUT):
        timeout += DELAYS_PER_CALL * self.redelivery_delay
        folder = Path(tempfile.mkdtemp(dir=self._root))
        self._log.write_bytes(b"")
        if self._process is None:
            self._start()
        result = Result(FAILED, f"did not finish in {timeout:.0f} s", timed_out=True)
        try:
            self._pipe.send((action, self._target, folder, arguments))
            if self._pipe.poll(timeout):
                result = self._pipe.recv()
        except (EOFError, OSError):
            result = Result(FAILED, "the process crashed")
        finally:
            if result.outcome == FAILED:
                self._kill()
        hide = self._target.hide_secrets
        return result._replace(detail=hide(result.detail), log=hide(self._log.read_text(errors="replace")))

    def _start(self):
        # The user's own settings could name a production history or other destinations.
        environment = {name: value for name, value in os.environ.items() if name not in VARIABLES.values()}
        settings = self._root / "empty.toml"
        settings.touch()
        environment |= {**self._target.environment, CONFIG_VARIABLE: str(settings)}
        environment["PYTHONPATH"] = python_path()
        self._pipe, other_end = Pipe()
        command = [sys.executable, "-u", "-m", "tests.acceptance.scene_process", str(other_end.fileno())]
        with other_end, self._log.open("ab") as log:
            self._process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[other_end.fileno()],
                start_new_session=True,
            )  # fmt: skip

    def _kill(self):
        if self._process is not None:
            with suppress(ProcessLookupError, PermissionError):  # the process has already exited
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._pipe.close()
            self._process = None
