"""Receives that do not wait."""

from jmsclient import Message
from tests.acceptance.catalogue import scene
from tests.acceptance.stage import TIMEOUT, expect, numbers

BACKLOG = 300
"""Artemis can end about one drain in a hundred too early."""


@scene
def polls_do_not_end_in_the_middle_of_a_backlog(stage):
    """If the client cannot tell that a queue is empty, its polls only have to keep the order."""
    is_reliable = stage.connection.capabilities.drain == "yes"
    backlog = numbers(BACKLOG if is_reliable else 10)
    with stage.connection.create_session() as session:
        session.create_producer(stage.source).send_many(Message(text, properties={"uuid": text}) for text in backlog)
        consumer = session.create_consumer(stage.source, prefetch=0)
        messages, misses = [consumer.receive(TIMEOUT)], 0  # the broker may still be filling the queue
        for _ in backlog[1:]:
            message = consumer.receive_no_wait()
            misses += message is None and is_reliable
            messages.append(message or consumer.receive(TIMEOUT))
        expect("poll of the empty queue", consumer.receive_no_wait(), None)
    expect("messages", [message and message.text for message in messages], backlog)
    expect("polls that missed a waiting message", misses, 0)
