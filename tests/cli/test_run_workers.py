"""Tests `jmsclient run --workers` and `--reload` with real processes and signals (OP-5 to OP-8)."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient.worker.control import send_request
from tests.support.cli import CommandLine, RunningCommand
from tests.support.endpoints import TOKEN, TOKENS, address, get, wait_for_status
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SETTINGS = 'url = "embedded:shop?store=shop.db"\nhistory = "sqlite:history.db"\ncontrol = "control"\n'
APP = """
import os
import time
from jmsclient import Worker, connect

worker = Worker(grace=100)


def say(text):
    os.write(1, f"<{text} in {os.getpid()}>\\n".encode())


@worker.trigger("jobs", name="jobs", ordered=False, prefetch=1)
def job(text: str) -> None:
    say("begun")
    while not (worker.stopping or os.path.exists("go")):
        time.sleep(0.01)
    say("draining" if worker.stopping else "working")
    while not os.path.exists("go"):
        time.sleep(0.01)
    say("done v1")


@worker.trigger("steps", name="steps")
def step(text: str) -> None:
    with connect("embedded:shop") as connection:
        connection.create_session().create_producer("jobs").send(text)
    say("step")
"""
STARTED = "worker 'default' runs"


@pytest.fixture(autouse=True)
def _application(jmsclient: CommandLine, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    jmsclient.write("app.py", APP)
    jmsclient.write("jmsclient.toml", SETTINGS)
    monkeypatch.chdir(jmsclient.folder)
    yield
    jmsclient.write("go", "")


def start_two_busy_workers(jmsclient: CommandLine, *flags: str) -> RunningCommand:
    running = jmsclient.start("run", "app:worker", "--workers", "2", *flags, **TOKENS)
    running.wait_for(STARTED, 2)
    assert jmsclient("send", "steps", "x", "--count", "6").returncode == 0
    running.wait_for("<step", 6)
    running.wait_for("<begun", 2)
    return running


def pids_that_printed(running: RunningCommand, marker: str) -> set[int]:
    return set(map(int, re.findall(rf"<{marker} in (\d+)>", running.text())))


def has_exited(pid: int) -> bool:
    try:
        return ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True


@pytest.mark.rule("OP-5", "OP-7")
def test_supervisor_distributes_triggers_and_aggregates_metrics_and_control(jmsclient: CommandLine) -> None:
    running = start_two_busy_workers(jmsclient, "--http", "0")
    url = address(running)

    def wait_for_metrics(*lines: str) -> None:
        wait_until(lambda: set(lines) <= set(get(f"{url}/metrics", Authorization=f"Bearer {TOKEN}")[1].splitlines()))

    assert (len(pids_that_printed(running, "begun")), len(pids_that_printed(running, "step"))) == (2, 1)
    assert "trigger 'steps' runs in one process only" in running.text()
    assert "starts with jobs" in running.text()
    wait_for_status(f"{url}/readyz", 200, "ready")
    assert get(f"{url}/metrics")[0] == 401
    wait_for_metrics("jmsclient_processes 2.0", 'jmsclient_destination_messages_current{destination="queue:///jobs"} 4.0')
    jmsclient.write("go", "")
    wait_for_metrics(
        'jmsclient_trigger_completed_total{trigger="jobs"} 6.0', 'jmsclient_trigger_completed_total{trigger="steps"} 6.0'
    )
    assert send_request("control", "suspend", ["jobs"], by="ada")[0]["counters"]["completed"] == 6
    running.wait_for("is suspended: requested by ada", 2)
    send_request("control", "disable", ["steps"], by="ada")
    wait_for_metrics('jmsclient_destination_messages_pending{destination="queue:///jobs"} 0.0')
    for queue in ("jobs", "steps"):
        jmsclient("send", queue, "waits")

    os.kill(*pids_that_printed(running, "step"), signal.SIGKILL)
    running.wait_for("was killed by signal 9")
    assert get(f"{url}/livez") == (200, "alive\n")
    running.wait_for(STARTED, 3)
    wait_until(lambda: [trigger["state"] for trigger in send_request("control", "list", [], by="ada")] == ["suspended", "disabled"])
    wait_for_metrics("jmsclient_process_restarts_total 1.0", 'jmsclient_trigger_completed_total{trigger="jobs"} 6.0')
    assert (running.text().count("<begun"), running.text().count("<step")) == (6, 6)

    Path("go").unlink()
    for verb in ("resume", "enable"):
        send_request("control", verb, [], by="ada")
    running.wait_for("<begun", 8)
    running.signal(signal.SIGTERM)
    wait_for_status(f"{url}/readyz", 503, "stopping")
    jmsclient.write("go", "")
    assert running.wait_for_exit() == 0
    assert running.text().count("<done") == 8
    assert "Traceback" not in running.text()


@pytest.mark.rule("OP-6")
def test_signal_sent_to_all_processes_counts_once(jmsclient: CommandLine) -> None:
    running = start_two_busy_workers(jmsclient)
    for pid in (running.process.pid, *pids_that_printed(running, "begun")):
        os.kill(pid, signal.SIGINT)
    running.wait_for("<draining", 2)
    assert jmsclient("browse", "jobs").returncode == 0
    jmsclient.write("go", "")
    assert running.wait_for_exit() == 0
    assert running.text().count("<done") == 2
    assert len(jmsclient("browse", "jobs", "--format", "json").stdout.splitlines()) == 4


@pytest.mark.rule("OP-6")
def test_second_signal_aborts_drain_and_third_kills_stuck_child(jmsclient: CommandLine) -> None:
    running = start_two_busy_workers(jmsclient)
    running.signal(signal.SIGTERM)
    running.wait_for("<draining", 2)
    frozen, other = pids_that_printed(running, "begun")
    os.kill(frozen, signal.SIGSTOP)
    running.signal(signal.SIGTERM)
    wait_until(lambda: has_exited(other))
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == -signal.SIGTERM
    wait_until(lambda: has_exited(frozen))
    assert "1 unfinished" in running.text()


@pytest.mark.rule("OP-6")
def test_invalid_settings_stop_all_processes(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP.replace('name="steps"', 'name="steps", lease=-1'))
    running = jmsclient.start("run", "app:worker", "--workers", "2")
    assert running.wait_for_exit() == 2
    assert "lease=-1" in running.text()
    assert [has_exited(int(pid)) for pid in re.findall(r"pid (\d+)", running.text())] == [True, True]


@pytest.mark.rule("OP-6")
def test_children_stop_gracefully_when_their_parent_is_killed(jmsclient: CommandLine) -> None:
    running = start_two_busy_workers(jmsclient, "--reload")  # with --reload, the store outlives the killed process
    running.signal(signal.SIGKILL)
    running.wait_for_exit()
    wait_until(lambda: len(pids_that_printed(running, "draining")) == 2)
    jmsclient.write("go", "")
    wait_until(lambda: all(map(has_exited, pids_that_printed(running, "begun"))) and not Path("control").exists())
    assert running.text().count("<done") == 2


@pytest.mark.rule("OP-8")
def test_reload_lets_the_handler_finish_and_survives_a_syntax_error(jmsclient: CommandLine) -> None:
    def save(name: str, text: str) -> None:
        jmsclient.write("saving", text).replace(name)

    running = jmsclient.start("run", "app:worker", "--reload")
    running.wait_for(STARTED)
    jmsclient("send", "jobs", "x", "--count", "2")
    running.wait_for("<begun")
    save("app.py", "def (")
    running.wait_for("<draining")
    jmsclient.write("go", "")
    running.wait_for("starts again when a file changes")
    save("app.py", APP.replace("v1", "v2"))
    running.wait_for("<done v2")
    save("jmsclient.toml", SETTINGS + 'log_format = "json"')
    running.wait_for('"started"')
    running.signal(signal.SIGINT)
    assert running.wait_for_exit() == 0
    assert re.findall(r"<done (v\d)", running.text()) == ["v1", "v2"]


@pytest.mark.rule("OP-6")
@pytest.mark.parametrize("flag", ["--reload", "--workers=2"])
def test_sigterm_stops_a_child_that_hangs_during_import(jmsclient: CommandLine, flag: str) -> None:
    hanging_code = f"say('imports')\nwhile os.getppid() != {os.getpid()} and not os.path.exists('go'): time.sleep(0.05)"
    jmsclient.write("app.py", APP + hanging_code)
    running = jmsclient.start("run", "app:worker", flag)
    running.wait_for("<imports", 1 if flag == "--reload" else 3)
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0
