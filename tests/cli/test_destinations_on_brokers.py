"""Tests `jmsclient destinations` on real brokers while a consumer hangs, and its errors for unsupported operations."""

from __future__ import annotations

import os
import secrets
import signal
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

import jmsclient as library
from jmsclient import AcknowledgeMode
from tests.support.cli import json_lines
from tests.support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from subprocess import CompletedProcess

    from tests.support.cli import CommandLine

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


class DestinationsCommand:
    """Runs `jmsclient destinations` subcommands against one broker."""

    def __init__(self, command: CommandLine, url: str) -> None:
        self._command = command
        self.url = url

    def __call__(self, *arguments: str) -> CompletedProcess[str]:
        return self._command("destinations", *arguments, JMSCLIENT_URL=self.url)

    def output(self, *arguments: str) -> str:
        result = self(*arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def json(self, *arguments: str) -> Any:
        return json_lines(self.output(*arguments, "--format", "json"))


@pytest.fixture
def url(request: pytest.FixtureRequest) -> str:
    """Return the URL of the broker that the test's parameter names."""
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def terminal(jmsclient: CommandLine, url: str) -> DestinationsCommand:
    return DestinationsCommand(jmsclient, url)


@pytest.fixture
def name() -> str:
    return f"live.{secrets.token_hex(6)}"


@pytest.fixture
def sent(url: str, name: str) -> list[str]:
    """Send three messages to the queue, create a second queue, and return the message ids."""
    with library.connect(url) as connection:
        session = connection.create_session()
        session.create_consumer(f"live.{name}").close()
        producer = session.create_producer(name)
        return [producer.send(body) for body in ("a", "b", "c")]


@pytest.fixture
def hung(url: str, name: str, sent: list[str]) -> Iterator[str]:
    """Receive the first message without acknowledging it, and yield its id."""
    with library.connect(url) as connection:
        session = connection.create_session(AcknowledgeMode.CLIENT)
        message = session.create_consumer(name, prefetch=0).receive(TIMEOUT)
        assert message is not None
        yield str(message.message_id)


WORKER = """
from jmsclient import Worker

worker = Worker({url!r}, history="sqlite:history.db")


@worker.trigger("queue:///{name}")
def book(order: str) -> None:
    print("booked " + order, flush=True)
"""

ON_ARTEMIS = pytest.mark.parametrize("url", ["artemis"], indirect=True)
ON_BROKER_J = pytest.mark.parametrize("url", ["broker_j"], indirect=True)
ON_RABBITMQ_4 = pytest.mark.parametrize("url", ["rabbitmq4"], indirect=True)


@ON_ARTEMIS
def test_artemis_supports_list_stats_pause_move_and_release(
    jmsclient: CommandLine, terminal: DestinationsCommand, name: str, sent: list[str], hung: str
) -> None:
    assert f"queue:///{name}" in terminal.output("list").splitlines()
    assert jmsclient("browse", f"none.{name}", "--url", terminal.url).returncode == 0
    assert f"queue:///none.{name}" not in terminal.output("list").splitlines(), "looking made it"
    (stats,) = terminal.json("stats", name)
    assert (stats["messages_current"], stats["messages_pending"], stats["messages_high"]) == (2, 1, None)
    row = terminal.output("stats", name).splitlines()[1].split()
    assert row[:5] == [name, "2", "1", "?", "3"]
    assert any(row.startswith(f"{name} ") for row in terminal.output("stats").splitlines())
    refused = terminal("move", name, f"live.{name}")
    assert refused.returncode == 1
    assert f"jmsclient destinations pause consumption {name}" in refused.stderr
    assert "is paused\n" in terminal.output("pause", "consumption", name)
    assert "its consumption is paused" in jmsclient("receive", name, "--url", terminal.url).stderr
    moved = terminal("move", name, f"live.{name}")
    assert moved.returncode == 1
    assert moved.stdout.splitlines() == [
        *(f"moved {message_id}" for message_id in sent if message_id != hung),
        f"not moved {hung}: receive",
    ]
    (holder,) = terminal.json("stuck", name)
    assert (holder["messages"], holder["host"], holder["process"]) == (1, socket.gethostname(), os.getpid())
    result = terminal("release", holder["owner"], "--yes")
    assert result.stdout == f"{holder['owner']} no longer holds 1 message\n"
    assert "uncounted, and that consumer is closed" in result.stderr
    assert terminal.output("move", name, f"live.{name}") == f"moved {hung}\n"
    assert "is not paused\n" in terminal.output("resume", "consumption", name)


@ON_ARTEMIS
def test_artemis_refuses_to_pause_production(terminal: DestinationsCommand, name: str, sent: list[str]) -> None:
    result = terminal("pause", "production", name)
    assert (result.returncode, result.stdout) == (2, "")
    assert "use pause_consumption" in result.stderr


@ON_BROKER_J
def test_broker_j_moves_and_releases_without_pausing(terminal: DestinationsCommand, name: str, sent: list[str], hung: str) -> None:
    """The move runs while a consumer is active, and the consumer keeps its unacknowledged message."""
    assert f"queue:///{name}" in terminal.output("list").splitlines()
    assert terminal.output("stats", name).splitlines()[1].split()[:5] == [name, "2", "1", "3", "3"]
    rows = terminal.output("stats").splitlines()
    assert [row.split()[:4] for row in rows if row.startswith("topic:///topic.1 ")] == [["topic:///topic.1", "?", "?", "?"]]
    refused = terminal("pause", "consumption", name)
    assert (refused.returncode, refused.stdout) == (2, "")
    assert "with active consumers" in refused.stderr
    moved = terminal("move", name, f"live.{name}")
    assert moved.returncode == 1
    assert moved.stdout.splitlines() == [
        *(f"moved {message_id}" for message_id in sent if message_id != hung),
        f"not moved {hung}: receive",
    ]
    (holder,) = terminal.json("stuck", name)
    assert (holder["messages"], holder["host"], holder["process"]) == (1, socket.gethostname(), os.getpid())
    result = terminal("release", holder["owner"], "--yes")
    assert result.stdout == f"{holder['owner']} no longer holds 1 message\n"
    assert "counted as failed, and its whole connection is closed" in result.stderr


@ON_RABBITMQ_4
def test_rabbitmq4_supports_stats_and_move_but_not_list(
    terminal: DestinationsCommand, name: str, sent: list[str], hung: str
) -> None:
    assert terminal.output("stats", name).splitlines()[1].split()[:5] == [name, "2", "?", "?", "?"]
    assert terminal.output("move", name, f"live.{name}").splitlines() == [
        f"moved {message_id}" for message_id in sent if message_id != hung
    ]
    for command, expected in (("list", "rabbitmqctl list_queues"), ("stuck", "management plugin")):
        refused = terminal(command)
        assert (refused.returncode, refused.stdout) == (2, "")
        assert expected in refused.stderr


@pytest.mark.parametrize("url", ["artemis", "broker_j", "rabbitmq4"], indirect=True)
def test_worker_receives_messages_moved_to_its_queue(
    jmsclient: CommandLine, terminal: DestinationsCommand, url: str, name: str
) -> None:
    """Operators retry dead letters this way. A broker that supports pausing requires a pause of the source queue first."""
    with library.connect(url) as connection:
        producer = connection.create_session().create_producer(f"live.{name}")
        for n in range(3):
            producer.send(f"order {n}")
    jmsclient.write("app.py", WORKER.format(url=url, name=name))
    worker = jmsclient.start("run", "app:worker", "--log-level", "warning")
    wait_until(
        lambda: terminal("stats", name).returncode == 0 and terminal.json("stats", name)[0]["consumers_current"] != 0,
        message=worker.text,
    )
    terminal("pause", "consumption", f"live.{name}")
    assert terminal.output("move", f"live.{name}", name).count("moved ID:") == 3
    for n in range(3):
        worker.wait_for(f"booked order {n}")
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0, worker.text()
    assert worker.text().count("booked") == 3


@pytest.mark.parametrize(
    ("broker", "user", "command", "expected"),
    [
        ("artemis", "clerk", ("list",), "`manage` and `send` on activemq.management"),
        ("artemis", "visitor", ("stuck",), "`manage` and `send` on activemq.management"),
        ("broker_j", "clerk", ("move", "DLQ", "live.none"), "a user needs `CREATE`"),
    ],
)
def test_missing_permission_is_reported_in_one_line(
    jmsclient: CommandLine, broker: str, user: str, command: tuple[str, ...], expected: str, request: pytest.FixtureRequest
) -> None:
    """The error names the missing permission and omits the password."""
    running = request.getfixturevalue(broker)
    with library.connect(running.url) as connection:
        connection.create_session().create_producer("live.none").send("x")
    url = running.url.replace(f"{running.user}:", f"{user}:", 1)
    result = jmsclient("destinations", *command, "--url", url)
    assert (result.returncode, result.stdout) == (2, "")
    assert expected in result.stderr
    assert result.stderr.count("\n") == 1
    assert "s3cret" not in result.stderr
