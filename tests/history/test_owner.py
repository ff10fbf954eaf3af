"""Tests how a claim identifies its owner process, and how a dead owner is detected (TR-69)."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient.history import owner
from jmsclient.history.owner import is_dead, this_process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAM = "from jmsclient.history.owner import this_process; print(this_process(), flush=True); input()"


@pytest.fixture
def other() -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Yield a child process and its owner name."""
    process = subprocess.Popen([sys.executable, "-c", PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    yield process, process.stdout.readline().strip()
    process.kill()
    process.communicate()


def state(process: subprocess.Popen[str]) -> str:
    return Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[0]


@pytest.mark.rule("TR-69")
def test_killed_process_is_dead_before_and_after_reaping(other: tuple[subprocess.Popen[str], str]) -> None:
    process, name = other
    assert not is_dead(name)
    process.kill()
    wait_until(lambda: state(process) == "Z")
    assert is_dead(name)
    process.wait()
    assert is_dead(name)


@pytest.mark.rule("TR-69")
def test_stopped_process_is_not_dead(other: tuple[subprocess.Popen[str], str]) -> None:
    process, name = other
    process.send_signal(signal.SIGSTOP)
    wait_until(lambda: state(process) == "T")
    assert not is_dead(name)


@pytest.mark.rule("TR-69")
def test_owner_is_dead_when_its_pid_was_reused() -> None:
    prefix, _, started = this_process().rpartition(".")
    assert is_dead(f"{prefix}.{int(started) - 1}")
    assert not is_dead(f"{prefix}.{started}")


@pytest.mark.rule("TR-69")
@pytest.mark.parametrize("pid", ["999999999", "0", "-1", "x", "٣", "9" * 50, ""])
def test_invalid_or_remote_pid_is_not_reported_dead(pid: str) -> None:
    scope = this_process().partition("/")[2]
    assert is_dead(f"host:{pid}/{scope}") == (pid == "999999999")
    for remote_owner in (f"host:{pid}", f"host:{pid}/{'0' * 12}.7", f"host:{pid}/", "", None):
        assert not is_dead(remote_owner)


@pytest.mark.rule("TR-69")
def test_no_owner_is_reported_dead_without_pid_scope(monkeypatch: pytest.MonkeyPatch) -> None:
    name = this_process()
    monkeypatch.setattr(owner, "pid_scope", lambda pid: "")
    monkeypatch.setattr(owner, "_process_name", owner._process_name.__wrapped__)
    assert this_process() == name.partition("/")[0]
    assert not is_dead(f"host:{os.getpid()}/.1")


@pytest.mark.rule("OP-10")
def test_process_name_is_stable_after_hostname_change(monkeypatch: pytest.MonkeyPatch) -> None:
    name = this_process()
    monkeypatch.setattr("socket.gethostname", lambda: "renamed")
    assert this_process() == name
