"""The `dead-letters` commands keep no body of a message that they only list or pass over."""

import subprocess
import sys

import pytest

from jmsclient import connect
from jmsclient.message.dead_letter import KEY, ORIGINAL_DESTINATION, SERVICE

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


@pytest.mark.parametrize("count", [200, 20])
@pytest.mark.parametrize(("words", "taken"), [("list", 0), ("retry A-7", 1)])
def test_memory_does_not_follow_the_queue(tmp_path, words, taken, count):
    body = b"x" * (QUEUE_BYTES // count)
    with connect(url := f"embedded:?store={tmp_path / 'broker.db'}") as connection:
        for number in range(count):
            record = {ORIGINAL_DESTINATION: "queue:///orders", SERVICE: "default", KEY: f"A-{number}"}
            connection.send("failed", body, properties=record)
        command = [sys.executable, "-c", MEASURED, "dead-letters", *words.split(), "--queue", "failed", "--url", url]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        assert int(result.stdout.split()[-1]) < QUEUE_BYTES * 0.5
        assert [message.body for message in connection.create_session().create_browser("failed")] == [body] * (count - taken)
