"""The `--workers` supervisor replaces a child that is frozen or has abandoned too many threads."""

import sys
import time

import pytest

from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.child import ChildCommand
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.worker.shutdown import KILL

APP = """
import os, pathlib, signal, time
from jmsclient import TriggerOptions, Worker, connect

connection = connect("embedded:")
connection.create_session().create_producer("jobs").send("job")
worker = Worker("embedded:")

@worker.trigger("jobs", name="jobs", timeout={timeout}, options=TriggerOptions(max_abandoned_threads=0))
def job(text: str):
    while not os.path.exists("1.alive"):
        time.sleep(0.01)
    pathlib.Path("begun").touch()
    {hang}
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("timeout", "hang", "speed", "exit_code"),
    [(0.1, "time.sleep(600)", 1, 0), (None, "os.kill(os.getpid(), signal.SIGSTOP)", 100, -9)],
)
def test_stuck_child_is_replaced(tmp_path, timeout, hang, speed, exit_code):
    (tmp_path / "app.py").write_text(APP.format(timeout=timeout, hang=hang))
    command = ChildCommand(arguments=(sys.executable, "-m", "jmsclient", "run", "app:worker"), folder=str(tmp_path))
    slot = ProcessSlot(1, command, Assignment(triggers={"jobs": "enabled"}, urls={}, socket_prefix=str(tmp_path / "1")))
    slot.supervise(now := 0.0)
    first = slot.child
    try:
        while slot.child in (first, None):
            time.sleep(0.01)
            slot.supervise(now := now + 0.01 * (speed if (tmp_path / "begun").exists() else 1))
        assert first.exit_code == exit_code
    finally:
        if slot.child is not None:
            slot.child.stop(KILL)
            slot.child.join()
