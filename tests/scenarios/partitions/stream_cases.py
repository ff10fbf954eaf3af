"""Drops the packets between RabbitMQ and the workers of a stream subscription. `test_partitions.py` runs these cases."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from uuid import uuid4

import pytest

from jmsclient import connect
from jmsclient.history import open_history
from jmsclient.history.positions import SOURCE
from tests.support.hosts import Host, set_up_network
from tests.support.waiting import wait_until

PROGRAM = Path(__file__).with_name("stream_program.py")
LEASE = 6


@pytest.fixture(scope="session", autouse=True)
def _network():
    set_up_network()


@pytest.fixture
def stream():
    return uuid4().hex


@pytest.fixture
def send(rabbitmq42, stream):
    with connect(rabbitmq42.url) as connection:
        yield lambda numbers: [connection.send(stream, str(number)) for number in numbers]


@pytest.fixture
def hosts(rabbitmq42, stream, send, tmp_path, monkeypatch):
    """Yield the hosts of the worker `first`, which has handled the messages 0 to 4, and of the standby `second`."""
    monkeypatch.chdir(tmp_path)
    hosts = {"first": Host(), "second": Host()}
    with ExitStack() as workers:
        for name, state in (("first", "starts at"), ("second", "stands by")):
            command = [sys.executable, PROGRAM, name, f"{rabbitmq42.url}?idle_timeout=4", stream, str(LEASE)]
            with hosts[name].entered():
                workers.callback(workers.enter_context(subprocess.Popen(command)).kill)
            wait_for_log(name, state)
        send(range(5))
        assert billed(5) == by("first", range(5))
        yield hosts


def read(name):
    return Path(name).read_text() if Path(name).exists() else ""


def wait_for_log(name, text):
    wait_until(lambda: text in read(f"{name}.log"), message=lambda: read(f"{name}.log"))


def billed(count):
    wait_until(lambda: read("billed").count("\n") >= count, message=lambda: read("first.log") + read("second.log"))
    return read("billed").splitlines()


def by(name, numbers):
    return [f"{name} {number}" for number in numbers]


def test_standby_takes_over_from_a_worker_without_its_broker(hosts, send):
    with hosts["first"].cut_off():
        send(range(5, 10))
        billed(10)
    wait_for_log("first", "another process has taken over")
    send(range(10, 15))
    assert billed(15) == by("first", range(5)) + by("second", range(5, 15))


def test_one_worker_continues_after_an_outage_of_all_and_skips_nothing(hosts, send, stream):
    with hosts["first"].cut_off(), hosts["second"].cut_off(), open_history("sqlite:history.db", namespace="billing") as history:
        send(range(5, 10))
        wait_until(lambda: not history.lookup("billing", f"queue:///{stream}", source=SOURCE).lease_alive)
    for name in hosts:
        wait_for_log(name, "reconnected")
    send(range(10, 15))
    assert billed(15)[5:] in (by("first", range(5, 15)), by("second", range(5, 15)))
