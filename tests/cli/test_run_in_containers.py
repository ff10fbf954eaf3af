"""Tests that `jmsclient run` works and stops under the conditions of containers and terminals."""

from __future__ import annotations

import contextlib
import getpass
import os
import signal
import subprocess
import sys

import pytest

from jmsclient.cli.in_doubt import current_user
from tests.support.cli import COMMAND, environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals and pipes")

APP = """
import contextlib, logging, os, pathlib, signal, sys, tempfile, time
from jmsclient import Worker, connect

URL = "embedded:?store=shop.db"
{prelude}

@contextlib.contextmanager
def lifespan(worker):
    with connect(URL) as connection:
        connection.send("orders", "tea")
        yield

worker = Worker(URL, history=None, lifespan=lifespan)

@worker.trigger("orders")
def book(order: str):
    pathlib.Path("begun").touch()
    while not worker.stopping:
        time.sleep(0.01)
    {work}
    pathlib.Path("ended").touch()
"""
MODES = [(), ("--reload",)]


@pytest.fixture
def start(tmp_path):
    def start(*options, prelude="", work="pass", wrapper=(), **streams):
        (tmp_path / "app.py").write_text(APP.format(prelude=prelude, work=work))
        command = [*wrapper, *COMMAND, "run", "app:worker", *options]
        process = cleanup.enter_context(subprocess.Popen(command, cwd=tmp_path, env=environment(PYTHONUNBUFFERED=""), **streams))
        cleanup.callback(process.kill)
        wait_until((tmp_path / "begun").exists, 60)
        return process

    with contextlib.ExitStack() as cleanup:
        yield start


def test_user_without_a_name_is_shown_by_id(monkeypatch):
    def unknown():
        raise KeyError("getpwuid(): uid not found")

    monkeypatch.setattr(getpass, "getuser", unknown)
    assert current_user().startswith(f"uid-{os.getuid()}@")


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_sighup_stops_gracefully(start, tmp_path, mode):
    process = start(*mode)
    process.send_signal(signal.SIGHUP)
    assert process.wait(60) == 0
    assert (tmp_path / "ended").exists()


@pytest.mark.slow
def test_handled_sighup_is_left_to_the_application(start, tmp_path):
    process = start(prelude="signal.signal(signal.SIGHUP, lambda *_: pathlib.Path('reopened').touch())")
    process.send_signal(signal.SIGHUP)
    wait_until((tmp_path / "reopened").exists, 60)
    assert not (tmp_path / "ended").exists()


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_stalled_streams_do_not_block_the_stop(start, tmp_path, mode):
    work = "logging.info('x' * 200_000); print('x' * 200_000)"
    process = start(*mode, work=work, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    process.terminate()
    assert process.wait(60) == 0
    assert (tmp_path / "ended").exists()


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", [(), ("sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh")], ids=["reader gone", "closed"])
def test_closed_streams_fail_neither_handlers_nor_the_exit(start, tmp_path, wrapper):
    work = "time.sleep(0.5); logging.info('x'); print('x', flush=True); sys.stderr.write('x')"
    process = start(work=work, wrapper=wrapper, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    process.stdout.close()
    process.terminate()
    assert process.wait(60) == 0
    assert (tmp_path / "ended").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    "prelude",
    ["tempfile.tempdir = '/nonexistent'", "tempfile.mkdtemp = lambda *_, **__: os.mkdir('/nonexistent/folder')"],
    ids=["another folder", "no folder"],
)
def test_workers_need_no_temporary_folder(start, prelude):
    process = start("--workers", "2", prelude=prelude)
    process.terminate()
    assert process.wait(60) == 0


def test_pid_1_ends_at_sigterm_during_the_import(jmsclient):
    jmsclient.write("app.py", "import time\nprint('importing')\ntime.sleep(60)")
    program = "import os\nfrom jmsclient.cli.main import main\nos.getpid = lambda: 1\nmain(['run', 'app:worker'])"
    running = jmsclient.run_script("init", program)
    running.wait_for("importing")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 128 + signal.SIGTERM
