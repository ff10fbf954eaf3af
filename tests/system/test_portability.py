"""Features that depend on the platform, tested without POSIX calls so that they also run on Windows."""

import asyncio
import os
import re
import signal
import socket
import uuid
from pathlib import Path
from unittest.mock import Mock
from urllib.request import ProxyHandler, build_opener

import pytest

from jmsclient import aio, connect
from jmsclient.errors import StoreError
from jmsclient.history.owner import is_dead
from jmsclient.system.files import open_for_append
from jmsclient.system.sockets import reserve_port
from jmsclient_embedded.store import delivery_journal
from jmsclient_jvm.settings import expand_classpath
from tests.support.cli import jmsclient as cli  # noqa: F401
from tests.support.environment import free_port

SETTINGS = 'url = "embedded:?store=shop.db"\nhistory = "sqlite:history.db"\ncontrol = "worker.sock"\n'
APP = """
import os, signal, threading, time
from jmsclient import Worker
from jmsclient.history.owner import this_process

worker = Worker()

@worker.trigger("orders", concurrency=2)
def book(order: str):
    os.write(1, f"owner <{this_process()}>\\n".encode())
    print(f"v1 booked {order}", flush=True)

def press_ctrl_c():
    while not os.path.exists("ctrl-c"):
        time.sleep(0.1)
    signal.raise_signal(signal.SIGINT)

threading.Thread(target=press_ctrl_c, daemon=True).start()
"""


@pytest.fixture
def project(cli):  # noqa: F811
    cli.write("jmsclient.toml", SETTINGS)
    cli.write("app.py", APP)
    return cli


def send(project, text):
    with connect(f"embedded:?store={project.folder / 'shop.db'}&attach=yes") as connection:
        connection.create_session().create_producer("orders").send(text)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--workers=2"]], ids=["single", "workers"])
def test_other_processes_reach_a_worker_and_ctrl_c_stops_it(project, flags):
    port = free_port()
    send(project, "first")
    running = project.start("run", "app:worker", "--http", str(port), *flags)
    running.wait_for("booked first")
    running.wait_for("worker 'default' runs", 2 if flags else 1)
    send(project, "Łódź 東京")
    running.wait_for("booked Łódź 東京")
    with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/livez", timeout=30) as response:
        assert response.status == 200
    listed = project("triggers", "list", "--control", "worker.sock")
    assert "orders" in listed.stdout, listed.stderr
    project.write("ctrl-c", "")
    assert running.wait_for_exit() == 0, running.text()
    assert "Traceback" not in running.text()
    assert [name for name in project.files() if name.endswith((".sock", ".lock"))] == []


@pytest.mark.slow
def test_reload_restarts_the_worker_gracefully(project):
    send(project, "first")
    running = project.start("run", "app:worker", "--reload", "--log-format", "json")
    running.wait_for("v1 booked first")
    project.write("saving", APP + "print('v2 loaded', flush=True)").replace(project.folder / "app.py")
    running.wait_for("v2 loaded")
    running.wait_for("worker 'default' runs", 2)
    assert "0 unfinished" in running.text()
    running.signal(signal.SIGINT)
    assert running.wait_for_exit() == 0, running.text()


@pytest.mark.slow
def test_killed_worker_is_detected_as_dead_and_frees_its_store(project):
    send(project, "first")
    running = project.start("run", "app:worker")
    running.wait_for("booked first")
    owner = re.search("owner <(.*)>", running.text())[1]
    assert not is_dead(owner)
    with pytest.raises(StoreError, match=f"process {running.process.pid}"):
        connect(f"embedded:?store={project.folder / 'shop.db'}&attach=no")
    running.process.kill()
    running.wait_for_exit()
    assert is_dead(owner)
    send(project, "second")
    project.start("run", "app:worker").wait_for("booked second")


@pytest.fixture
def tls_url(request):
    return os.environ.get("JMSCLIENT_TEST_ARTEMIS_TLS_URL") or request.getfixturevalue("artemis").tls_url


@pytest.mark.real
@pytest.mark.parametrize("fixture", ["artemis_url", "tls_url"])
def test_amqp_sends_from_thread_and_receives_with_asyncio(request, fixture):
    url, queue = request.getfixturevalue(fixture), uuid.uuid4().hex
    bodies = [b"\r\n\x1a", bytes(range(256)) * 20_000]  # the second fills the socket's buffer
    with connect(url) as connection:
        producer = connection.create_session().create_producer(queue)
        for body in bodies:
            producer.send(body)

    async def receive():
        async with aio.connect(url) as connection:
            consumer = await (await connection.create_session()).create_consumer(queue)
            return [(await consumer.receive(timeout=30)).body for _ in bodies]

    assert asyncio.run(receive()) == bodies


@pytest.mark.parametrize("replaceable", [True, False])
def test_delivery_journal_rotates_without_replacing_an_open_file(tmp_path, monkeypatch, replaceable):
    monkeypatch.setattr(delivery_journal, "CAN_REMOVE_OPEN_FILES", False)
    journal = delivery_journal.DeliveryJournal(tmp_path / "shop.db", bytes(16), rotate_at=1)
    journal.start()
    journal.mark([(10, 1), (11, 1)])
    journal.forget({}, [11])
    if replaceable:
        journal.rotate()
    else:
        monkeypatch.setattr(Path, "replace", Mock(side_effect=PermissionError("in use")))
        with pytest.raises(StoreError, match="in use"):
            journal.rotate()
    journal.mark_one(26, 2)
    journal.close()
    assert journal.read() == {10: 1, 26: 2} | ({} if replaceable else {11: 1})


def test_log_file_supports_shared_append_and_rename_while_open(tmp_path):
    log = tmp_path / "log"
    with open(open_for_append(log), "wb", 0) as first, open(open_for_append(log), "wb", 0) as second:
        for file in (first, second, first):
            file.write(b"x\n")
        rotated = log.rename(tmp_path / "log.1")
    assert rotated.read_bytes() == b"x\n" * 3


def test_two_servers_cannot_share_a_port():
    with socket.socket() as first, socket.socket() as second:
        reserve_port(first)
        first.bind(("127.0.0.1", 0))
        first.listen()
        reserve_port(second)
        with pytest.raises(OSError):
            second.bind(first.getsockname())


def test_classpath_takes_native_paths(tmp_path):
    jars = [tmp_path / "Program Files" / "a.jar", tmp_path / "b.jar"]
    jars[0].parent.mkdir()
    for jar in jars:
        jar.touch()
    assert [Path(entry) for entry in expand_classpath(f"{jars[0].parent / '*'}{os.pathsep}{jars[1]}")] == jars
