"""`make acceptance` and its runner, on the embedded broker."""

import os
import subprocess
import sys

import pytest

from jmsclient import ConfigurationError, connect
from tests.acceptance.__main__ import report
from tests.acceptance.runner import FAILED, PASSED, ROOT, Result, Runner
from tests.acceptance.target import Target
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.slow
QUEUES = ("A", "B", "C")


@pytest.fixture
def url(tmp_path):
    return f"embedded:?store={tmp_path}/a$b'c.db&attach=yes"


@pytest.fixture
def connection(url):
    with connect(url) as connection:
        yield connection


def make_acceptance(folder, *arguments):
    (folder / "pytest.py").write_text("raise ImportError")  # the command does not install the test tools
    command = ["make", "-s", "-f", ROOT / "Makefile", "acceptance", "JVM_STAMP=", f"BIN={os.path.dirname(sys.executable)}"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "MAKEFLAGS": ""}
    return subprocess.run([*command, *arguments], cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_command_ends_with_a_table(url, tmp_path):
    result = make_acceptance(tmp_path, f"URL={url}", "QUEUES=A,B,C", "SCENES=duplicates,durable subscription")
    assert result.returncode == 0, result.stderr
    assert [" ".join(line.split()) for line in result.stdout.splitlines()[-4:]] == [
        "| duplicates run once across a restart | passed | |",
        "| durable subscription survives a kill | not applicable | needs TOPIC |",
        "",
        "1 passed, 0 failed, 1 not applicable",
    ]


def test_queue_with_a_message_is_refused_and_unchanged(url, connection, tmp_path):
    connection.send("C", "a real order")
    result = make_acceptance(tmp_path, f"URL={url}", "QUEUES=A,B,C")
    assert result.returncode != 0
    assert "the queue C is not empty" in result.stderr
    message = connection.create_session().create_consumer("C").receive(TIMEOUT)
    assert (message.text, message.delivery_count) == ("a real order", 1)


@pytest.mark.parametrize("timeout", [0.1, 2], ids=["before subscribing", "after subscribing"])
def test_hanging_scene_spoils_neither_the_next_scene_nor_the_clean_up(url, connection, tmp_path, timeout):
    administration = connection.administration
    with Runner(Target(url=url, queues=QUEUES, topic="topic:///T"), tmp_path) as runner:
        connection.send("A", "left behind")
        # The scene waits two seconds for a lease, so it cannot finish in this time.
        assert runner.run("durable_subscription_survives_a_kill", timeout)[:2] == (FAILED, f"did not finish in {timeout:.0f} s")
        assert runner.run("duplicates_run_once_across_a_restart").outcome == PASSED
    assert runner.clean_up_errors == {}
    assert list(administration.subscriptions()) == []


@pytest.mark.parametrize("queues", ["A B", "A B queue:///A", "A B topic:///C", "A B orders.>"])
def test_unsuitable_names_are_refused(queues):
    with pytest.raises(ConfigurationError, match=r"three different queues|wildcards"):
        Target(url="embedded:", queues=tuple(queues.split())).check()


def test_failure_takes_one_row_without_secrets():
    target = Target(url="jvm://app:p%40ss@?factory=F&jndi.java.naming.security.credentials=hunter2", queues=QUEUES)
    detail = target.hide_secrets(f"{target.url} refused\np@ss | p%40ss hunter2")
    assert r"| URL refused *** \| *** *** |" in report("Vendor 1", {"login": Result(FAILED, detail)})
