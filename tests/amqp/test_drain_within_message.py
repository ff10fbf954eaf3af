"""Artemis can answer a drain between the frames of a message. The rest of that message, and those behind it, still arrive."""

import secrets

import pytest

from jmsclient import Queue, connect
from jmsclient.operations.dead_letter_queue import DeadLetterQueue

pytestmark = pytest.mark.real


@pytest.mark.parametrize(("body", "note"), [("x" * 70_000, ""), ("x", "x" * 70_000)], ids=["body", "property"])
def test_multi_frame_message_does_not_block_dead_letter_queue(artemis_url, body, note):
    queue = Queue(f"dead.{secrets.token_hex(4)}")
    with connect(artemis_url) as connection:
        connection.send(queue, "first")
        connection.send(queue, body, properties={"note": note})
        connection.send(queue, "last")
        for _ in range(8):  # the drain response overtakes the message about half of the time
            with DeadLetterQueue(connection, queue) as dead_letters:
                assert [message.body for message in dead_letters.find(lambda _: True, None)] == ["first", body, "last"]
