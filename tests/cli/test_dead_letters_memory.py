"""The `dead-letters` commands keep no body of a message that they only list or pass over."""

import platform
import subprocess
import sys

import pytest

from jmsclient import Queue, connect
from jmsclient.message.dead_letter import KEY, ORIGINAL_DESTINATION, SERVICE
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient_embedded.local.receiver import EmbeddedReceiver

pytestmark = pytest.mark.slow
QUEUE_BYTES = 100_000_000
MEASURED = """
import sys, tracemalloc
from jmsclient.cli.main import main
import jmsclient.cli.dead_letters
tracemalloc.start()
assert main(sys.argv[1:]) == 0
print(tracemalloc.get_traced_memory()[1])
"""
RESIDENT = """
import pathlib, re, sys
from jmsclient.cli.main import main
assert main(sys.argv[1:]) == 0
print(re.search(r"VmHWM:\\s+(\\d+) kB", pathlib.Path("/proc/self/status").read_text())[1])
"""


def send_dead_letters(connection, body, count):
    for number in range(count):
        record = {ORIGINAL_DESTINATION: "queue:///orders", SERVICE: "default", KEY: f"A-{number}"}
        connection.send("failed", body, properties=record)


def measure(program, words, url):
    command = [sys.executable, "-c", program, "dead-letters", *words.split(), "--queue", "failed", "--url", url]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return int(result.stdout.split()[-1])


@pytest.mark.parametrize("count", [200, 20])
@pytest.mark.parametrize(("words", "taken"), [("list", 0), ("retry A-7", 1)])
def test_memory_does_not_follow_the_queue(tmp_path, words, taken, count):
    body = b"x" * (QUEUE_BYTES // count)
    with connect(url := f"embedded:?store={tmp_path / 'broker.db'}") as connection:
        send_dead_letters(connection, body, count)
        assert measure(MEASURED, words, url) < QUEUE_BYTES * 0.5
        assert [message.body for message in connection.create_session().create_browser("failed")] == [body] * (count - taken)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="measures glibc's allocator through /proc")
def test_retry_of_a_large_text_keeps_no_freed_bodies_resident(tmp_path):
    with connect(url := f"embedded:?store={tmp_path / 'broker.db'}") as connection:
        send_dead_letters(connection, "x" * 10_000_000, 30)
        kilobytes = [measure(RESIDENT, f"retry A-{number}", url) for number in (0, 15, 29)]
    assert max(kilobytes) * 1024 < 110_000_000


def test_search_requests_one_letter_while_their_size_is_unknown(monkeypatch):
    requests, request = [], EmbeddedReceiver.request
    monkeypatch.setattr(EmbeddedReceiver, "request", lambda self, count: (requests.append(count), request(self, count)))
    with connect("embedded:first-request?private=yes") as connection:
        send_dead_letters(connection, "x", 20)
        with DeadLetterQueue(connection, Queue("failed")) as letters:
            assert len(letters.find(lambda _: True, None)) == 20
    assert requests[0] == 1 < max(requests)
