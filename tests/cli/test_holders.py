"""Tests `jmsclient destinations stuck|release`, which list consumers with unacknowledged messages and requeue those messages."""

from __future__ import annotations

import json
import socket
from typing import TYPE_CHECKING

import pytest

from tests.support.cli import STORE, json_lines

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

HUNG_CONSUMER = f"""
import time
from jmsclient import AcknowledgeMode, connect

with connect("{STORE}&attach=yes") as connection:
    session = connection.create_session(AcknowledgeMode.CLIENT)
    message = session.create_consumer("orders", prefetch=0).receive(60)
    print("hangs on", message.text, flush=True)
    time.sleep(600)
"""


@pytest.fixture
def hung(jmsclient: CommandLine) -> CommandLine:
    """Send two messages to a store that another process holds."""
    jmsclient.start_store_owner()
    for text in ("tea", "milk"):
        assert jmsclient("send", "orders", text, "--url", STORE).returncode == 0
    return jmsclient


def list_holders(jmsclient: CommandLine) -> list[dict[str, object]]:
    result = jmsclient("destinations", "stuck", "--format", "json", "--url", STORE)
    assert result.returncode == 0, result.stderr
    holders: list[dict[str, object]] = json_lines(result.stdout)
    return holders


@pytest.mark.slow
def test_release_requeues_the_message_of_a_hung_consumer(hung: CommandLine) -> None:
    """Another consumer receives the message with a higher delivery count."""
    assert hung("destinations", "stuck", "--url", STORE).stderr == "no consumer holds a message\n"
    running = hung.run_script("hung", HUNG_CONSUMER)
    running.wait_for("hangs on tea")
    (holder,) = list_holders(hung)
    assert (holder["destination"], holder["messages"], holder["ends"]) == ("queue:///orders", 1, "nothing")
    table = hung("destinations", "stuck", "orders", "--url", STORE).stdout.splitlines()
    assert table[0].split() == ["owner", "destination", "holds", "since", "host", "process", "address", "client"]
    assert table[1].split()[:4] == [holder["owner"], "orders", "1", "unknown"]
    assert (holder["host"], holder["process"]) == (socket.gethostname(), running.process.pid)
    owner = str(holder["owner"])
    refused = hung("destinations", "release", owner, "--url", STORE, stdin=b"n\n")
    assert refused.returncode == 130
    assert "holds 1 message of orders: all of them are requeued, counted as failed" in refused.stderr
    assert len(list_holders(hung)) == 1
    result = hung("destinations", "release", owner, "--yes", "--url", STORE)
    assert (result.returncode, result.stdout) == (0, f"{owner} no longer holds 1 message\n")
    (line,) = hung("receive", "orders", "--format", "json", "--url", STORE).stdout.splitlines()
    assert (json.loads(line)["body"], json.loads(line)["delivery_count"]) == ("tea", 2)


def test_release_of_an_unknown_consumer_fails(hung: CommandLine) -> None:
    result = hung("destinations", "release", "consumer-999", "--yes", "--url", STORE)
    assert (result.returncode, result.stdout) == (1, "")
    assert "'consumer-999'" in result.stderr
    assert "jmsclient destinations stuck" in result.stderr
