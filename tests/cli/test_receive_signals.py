"""After a signal, `jmsclient receive` has acknowledged exactly the messages that it printed."""

import signal
import subprocess
import sys

import pytest

from jmsclient import connect
from tests.support.cli import COMMAND, environment

pytestmark = pytest.mark.slow

SIGNALLED = """
import importlib, runpy, signal
module = importlib.import_module("jmsclient.cli.receive")
original = module.{function}
def signalled(*arguments):
    original(*arguments)
    signal.raise_signal(signal.{name})
module.{function} = signalled
signal.signal(signal.SIGINT, signal.default_int_handler)
runpy.run_module("jmsclient", run_name="__main__")
"""


def filled_store(folder, bodies):
    url = f"embedded:?store={folder}/store.db"
    with connect(url) as connection:
        producer = connection.create_session().create_producer("orders")
        for body in bodies:
            producer.send(body)
    return url


def remaining(url):
    with connect(url) as connection:
        return [message.text for message in connection.create_session().create_browser("orders")]


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
@pytest.mark.parametrize("function", ["write_line", "settle_by_receiver"])
def test_signal_between_print_and_acknowledge_loses_or_repeats_nothing(tmp_path, function, name):
    url = filled_store(tmp_path, ["tea", "jam"])
    command = [sys.executable, "-c", SIGNALLED.format(function=function, name=name), "receive", "orders", "--follow", "--url", url]
    result = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 130, result.stderr
    assert result.stdout.split() + remaining(url) == ["tea", "jam"]


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_signal_interrupts_a_blocked_write(tmp_path, unbuffered):
    env = {**environment(), "PYTHONUNBUFFERED": unbuffered}
    larger_than_the_pipe = "x" * 2_000_000
    url = filled_store(tmp_path, ["tea", larger_than_the_pipe])
    with subprocess.Popen([*COMMAND, "receive", "orders", "--all", "--url", url], env=env, stdout=subprocess.PIPE) as process:
        assert process.stdout.read(5) == b"tea\nx"
        process.terminate()
        assert process.wait(30) == 128 + signal.SIGINT
    assert remaining(url) == [larger_than_the_pipe]
