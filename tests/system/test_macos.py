"""Simulates macOS on Linux: the macOS code paths run against Linux's SQLite and psutil, with a fake `sysctl`."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

MACOS = """
import asyncio, os, socket, sqlite3, subprocess, sys, sysconfig, time, urllib.request, uuid
import psutil

sysconfig.get_config_vars()  # cached, and found by the name of the platform
sys.platform = "darwin"
del os.eventfd, time.CLOCK_BOOTTIME, socket.SO_PEERCRED
subprocess.check_output = lambda *_, **__: os.environ.get("BOOT", "first").encode()
"""
DURABILITY = """
import jmsclient.history

class Reporting(sqlite3.Connection):
    def close(self):
        if self.total_changes:
            settings.update(self.execute("PRAGMA fullfsync").fetchone())
        super().close()

connect = sqlite3.connect
sqlite3.connect = lambda *arguments, **options: connect(*arguments, **options, factory=Reporting)
for opener, url in (jmsclient.connect, "embedded:?store=shop.db"), (jmsclient.history.open_history, "sqlite:history.db"):
    settings = set()
    opener(url).close()
    print(*settings)
"""
LIVENESS = """
from jmsclient.history.owner import is_dead, this_process
from jmsclient.system.processes import pid_scope

reader, writer = os.pipe()
if not (child := os.fork()):
    os.write(writer, this_process().encode())
    time.sleep(60)
    os._exit(0)
owner = os.read(reader, 1000).decode()
print("running", is_dead(owner))
os.kill(child, 9)
os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
print("zombie", is_dead(owner))
os.wait()
print("exited", is_dead(owner))
os.environ["BOOT"] = "second"
pid_scope.cache_clear()
print("elsewhere", is_dead(owner))
"""


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        pytest.param(DURABILITY, ["1", "1"], id="fullfsync"),
        pytest.param(LIVENESS, ["running False", "zombie True", "exited True", "elsewhere False"], id="dead worker"),
    ],
)
def test_fullfsync_and_dead_worker_detection_work_on_simulated_macos(tmp_path, program, expected):
    done = subprocess.run([sys.executable, "-c", MACOS + program], cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert done.stdout.splitlines() == expected, done.stderr
