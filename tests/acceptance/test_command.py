"""`make acceptance` and its runner, mostly on the embedded broker."""

import os
import subprocess
import sys

import pytest

from jmsclient import ConfigurationError, connect
from jmsclient.history import open_history
from tests.acceptance.__main__ import report
from tests.acceptance.runner import FAILED, FALLBACK, PASSED, Result, Runner
from tests.acceptance.target import Target
from tests.support.brokers.artemis import VISITOR
from tests.support.import_path import ROOT, python_path
from tests.support.servers.redis import RedisServer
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
    command = [
        "make",
        "-s",
        "-f",
        ROOT / "Makefile",
        "acceptance",
        "JVM_STAMP=",
        "HISTORIES_STAMP=",
        f"BIN={os.path.dirname(sys.executable)}",
    ]
    environment = {**os.environ, "PYTHONPATH": python_path(), "MAKEFLAGS": ""}
    return subprocess.run([*command, *arguments], cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_command_ends_with_a_table(url, tmp_path):
    result = make_acceptance(tmp_path, f"URL={url}", "QUEUES=A,B,C", "SCENES=duplicates,subscription survives,order in one worker")
    assert result.returncode == 0, result.stderr
    assert [" ".join(line.split()) for line in result.stdout.splitlines()[-5:]] == [
        "| duplicates run once across a restart | passed | |",
        "| groups keep their order in one worker | passed | |",
        "| durable subscription survives a kill | not applicable | needs TOPIC |",
        "",
        "2 passed, 0 failed, 1 not applicable",
    ]


def test_fallback_has_a_row_and_a_count():
    results = {"login": Result(PASSED, ""), "kill": Result(FALLBACK, "the message ran twice")}
    lines = [" ".join(line.split()) for line in report("Vendor 1", results).splitlines()]
    assert "| kill | fallback | the message ran twice |" in lines
    assert lines[-1] == "1 passed, 0 failed, 0 not applicable, 1 fallback"


@pytest.mark.parametrize("arguments", ["QUEUES=A,B,C", "QUEUES=A,B,D SPECIAL=exclusive=C"])
def test_queue_with_a_message_is_refused_and_unchanged(url, connection, tmp_path, arguments):
    connection.send("C", "a real order")
    result = make_acceptance(tmp_path, f"URL={url}", *arguments.split())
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
        result = runner.run("durable_subscription_survives_a_kill", timeout)
        assert (result.outcome, result.detail, result.timed_out) == (FAILED, f"did not finish in {timeout:.0f} s", True)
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


def test_history_password_is_hidden():
    target = Target(url="embedded:", queues=QUEUES, history_url="redis://:p%40ss@localhost?sentinel_password=hunter2")
    assert target.hide_secrets(f"{target.history_url} p@ss hunter2") == "redis://***@localhost *** ***"


@pytest.mark.parametrize(
    ("argument", "error"),
    [
        ("HISTORY=memory:", "must survive a killed worker"),
        ("HISTORY=$(history", "unsupported scheme"),
        ("SPECIAL=exclusive", "KIND=QUEUE"),
        ("SPECIAL=private=D", "the kinds are exclusive, limited"),
        ("SPECIAL=expiry=C", "none of QUEUES"),
    ],
)
def test_unsuitable_argument_is_refused(url, tmp_path, argument, error):
    result = make_acceptance(tmp_path, f"URL={url}", "QUEUES=A,B,C", argument)
    assert result.returncode != 0
    assert error in result.stderr


@pytest.mark.real
def test_new_redis_gets_a_namespace_per_scene_and_keeps_no_parked_message(url, tmp_path, request):
    server = RedisServer(tmp_path)
    request.addfinalizer(server.stop)
    arguments = ("QUEUES=A,B,C", "TOPIC=T", f"HISTORY={server.url}", "SCENES=batch wait,subscription survives")
    result = make_acceptance(tmp_path, f"URL={url}", *arguments)
    assert "2 passed, 0 failed" in result.stdout, result.stdout + result.stderr
    prefix = result.stdout.split()[-1].rstrip(".")
    with open_history(server.url) as history:
        namespaces = history.namespaces()
    assert [name.startswith(prefix) for name in namespaces] == [True, True]
    for name in namespaces:
        with open_history(server.url, namespace=name) as history:
            assert history.in_doubt() + history.decided() == []


@pytest.mark.real
@pytest.mark.parametrize("is_administrator", [True, False])
def test_queues_that_the_broker_recreates_are_deleted_or_named(artemis, tmp_path, is_administrator):
    url = artemis.url if is_administrator else artemis.url.replace(artemis.user, VISITOR, 1)
    queues = [f"{tmp_path.name}.{name}" for name in QUEUES]
    with connect(artemis.url) as connection:
        before = {entry.name for entry in connection.administration.destinations()}
        result = make_acceptance(tmp_path, f"URL={url}", f"QUEUES={','.join(queues)}", "SCENES=late reply,refused send")
        strays = {entry.name for entry in connection.administration.destinations()} - {*before, *queues}
    assert result.returncode == 0, result.stdout + result.stderr
    assert bool(strays) != is_administrator
    assert [name for name in strays if name not in result.stdout] == []
