"""Runs `examples/redis_streams` on a real Redis: its conformance tests, its README, and the shop through crashes."""

import ast
import os
import re
import shutil
import signal
import subprocess
import sys
from importlib import import_module

import pytest
from redis import Redis

from jmsclient import Worker, connect
from jmsclient.history import open_history
from jmsclient.transport.registry import register, unregister
from tests.support.docs import generator
from tests.support.example_projects import EXAMPLES, ROOT
from tests.support.servers.redis import RedisServer
from tests.support.waiting import TIMEOUT, wait_until

FOLDER = EXAMPLES / "redis_streams"
SUMMARY = r"= \d+ passed, \d+ not applicable in "
pytestmark = [pytest.mark.real, pytest.mark.usefixtures("redis_url"), pytest.mark.timeout(600)]


def test_backend_passes_the_conformance_suite():
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider"]
    result = subprocess.run(command, cwd=FOLDER, capture_output=True, text=True)
    assert re.search(SUMMARY, result.stdout), result.stdout + result.stderr


def test_backend_imports_only_documented_names():
    api = generator("api_reference")
    documented = {(module, name.partition("(")[0]) for section in api.sections() for module, name, *_ in api.entries(section)}
    nodes = [node for path in FOLDER.rglob("*.py") for node in ast.parse(path.read_text(encoding="utf-8")).body]
    imports = [node for node in nodes if isinstance(node, ast.ImportFrom) and node.module.startswith("jmsclient")]
    assert imports
    assert {(node.module, alias.name) for node in imports for alias in node.names} - documented == set()


@pytest.fixture
def server(tmp_path):
    server = RedisServer(tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    yield server
    server.stop()


def test_worker_drains_a_full_redis(server, monkeypatch, request):
    monkeypatch.syspath_prepend(FOLDER)
    register("redis-streams", import_module("streams_backend.transport").StreamsBackend())
    request.addfinalizer(lambda: unregister("redis-streams"))
    url = f"redis-streams://127.0.0.1:{server.port}"
    worker = Worker(url)
    runs = []

    @worker.trigger("jobs")
    def run(job: str):
        runs.append(job)

    with connect(url) as connection, Redis("127.0.0.1", server.port) as redis:
        session = connection.create_session()
        session.create_consumer("jobs").close()
        session.create_producer("jobs").send_many(list("abc"))
        redis.config_set("maxmemory", 1)
        with worker:
            wait_until(lambda: redis.xlen("queue:///jobs") == 0)
    assert runs == list("abc")


@pytest.fixture
def shell(server, tmp_path):
    """Yield a function that starts a script in a copy of the example, with a new environment. It writes to the file `log`."""
    for name in ("jmsclient", "backends", "examples"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__", "payments"))
    for name in ("pyproject.toml", "README.md", "jmsclient_alembic.py", "jmsclient_pytest.py"):
        shutil.copy(ROOT / name, tmp_path)
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("JMSCLIENT_", "PYTHONPATH"))}
    environment |= {"PATH": f"{tmp_path}/venv/bin:{os.environ['PATH']}", "JMSCLIENT_HISTORY": server.url}
    environment["PYTHONUNBUFFERED"] = ""  # otherwise `print` writes word by word, and a warning can split a line of the log
    processes = []

    def start(script):
        script = script.replace("localhost:6379", f"127.0.0.1:{server.port}").replace("jmsclient run", "exec jmsclient run")
        with (tmp_path / "log").open("ab") as log:
            folder = tmp_path / "examples/redis_streams"
            processes.append(subprocess.Popen(["bash", "-ec", script], cwd=folder, env=environment, stdout=log, stderr=log))
        return processes[-1]

    yield start
    for process in processes:
        process.kill()
        process.wait()


@pytest.mark.full
def test_readme_commands_run_the_shop_through_a_kill_and_a_restart(shell, server, tmp_path):
    run, output, test = re.findall(r"```\w+\n(.*?)```", (FOLDER / "README.md").read_text(encoding="utf-8"), re.DOTALL)
    in_shop = "".join(re.findall(r"^(?:cd|export) .*\n", run, re.MULTILINE))
    log = (tmp_path / "log").read_text

    def charged():
        return sorted(map(int, re.findall(r"cents for order (\d+)", log())))

    def wait_for(condition):
        wait_until(lambda: condition() or worker.poll() is not None, timeout=200, message=log)
        assert worker.poll() is None, log()

    def send(start, stop):
        orders = f"[dict(id=number, cents=1) for number in range({start}, {stop})]"
        program = f'import jmsclient; jmsclient.connect().create_session().create_producer("orders").send_many({orders})'
        return shell(f"{in_shop}python -c '{program}'")

    worker = shell(run)
    wait_for(lambda: output in log())
    pipe = tmp_path / "examples/shop/payments/150"
    os.mkfifo(pipe)  # blocks the handler of this order, so that the kill interrupts it
    assert send(100, 200).wait(TIMEOUT) == 0
    wait_for(lambda: 149 in charged() and server.execute("XLEN", "queue:///orders") == 50)
    with open_history(server.url, namespace="shop") as history:
        wait_for(lambda: history.steps("queue:///orders", "150"))
    worker.kill()
    worker.wait()
    pipe.unlink()
    worker = shell(f"{in_shop}jmsclient run shop_service:worker")
    wait_for(lambda: 199 in charged())

    assert send(150, 3000).wait(TIMEOUT) == 0
    wait_for(lambda: 250 in charged())
    server.restart()
    assert shell(f"{in_shop}jmsclient send prices 'tea 450' --non-persistent").wait(TIMEOUT) == 0
    wait_for(lambda: "tea 450" in log() and server.execute("XLEN", "queue:///orders") == 0)
    with open_history(server.url, namespace="shop") as history:
        parked = {int(message.id) for message in history.in_doubt()}  # their payment has no recorded end
    assert 150 in parked
    assert shell(f"{in_shop}jmsclient in-doubt decide {' '.join(map(str, parked))} --not-done").wait(TIMEOUT) == 0, log()
    wait_for(lambda: parked <= set(charged()))
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(TIMEOUT) == 0
    assert charged() == [17, *range(100, 3000)]
    assert "Read ahead is used" in log()

    assert shell(test).wait(200) == 0, log()
    assert re.search(SUMMARY, log())
