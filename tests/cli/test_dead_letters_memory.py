"""The `dead-letters` commands keep no body of a message that they only list or pass over."""

import subprocess
import sys

import pytest

from jmsclient import connect
from jmsclient.message.dead_letter import KEY, ORIGINAL_DESTINATION, SERVICE

pytestmark = pytest.mark.slow
COUNT, BODY = 200, b"x" * 500_000
MEASURED = """
import sys, tracemalloc
from jmsclient.cli.main import main
import jmsclient.cli.dead_letters
tracemalloc.start()
assert main(sys.argv[1:]) == 0
print(tracemalloc.get_traced_memory()[1])
"""


@pytest.mark.parametrize(("words", "left"), [("list", COUNT), ("retry A-7", COUNT - 1)])
def test_memory_does_not_follow_the_queue(tmp_path, words, left):
    with connect(url := f"embedded:?store={tmp_path / 'broker.db'}") as connection:
        for number in range(COUNT):
            record = {ORIGINAL_DESTINATION: "queue:///orders", SERVICE: "default", KEY: f"A-{number}"}
            connection.send("failed", BODY, properties=record)
        command = [sys.executable, "-c", MEASURED, "dead-letters", *words.split(), "--queue", "failed", "--url", url]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        assert int(result.stdout.split()[-1]) < COUNT * len(BODY) * 0.6
        assert [message.body for message in connection.create_session().create_browser("failed")] == [BODY] * left
