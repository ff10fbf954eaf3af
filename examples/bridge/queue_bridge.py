"""Forward a queue from one broker to another. See README.md."""

import os
import sys
import time

from jmsclient import AcknowledgeMode, Message, MessageProducer, connect


def bridge(
    source_url: str,
    target_url: str,
    queue: str,
    idle_timeout: float | None = None,
) -> None:
    """Forward messages until the queue is empty for `idle_timeout` seconds."""
    with connect(source_url) as source, connect(target_url) as target:
        producer = target.create_session().create_producer(queue)
        session = source.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue)
        while message := consumer.receive(idle_timeout):
            forward(message, producer)
            message.acknowledge()  # only after the target has confirmed the copy


def forward(message: Message, producer: MessageProducer) -> None:
    # Each send gets a new message id, so the original one travels as `uuid`.
    uuid = message.properties.get("uuid") or message.message_id
    expires = message.expiration
    producer.send(
        message,
        properties={"uuid": uuid} if uuid else None,
        persistent=message.persistent,
        priority=message.priority,
        time_to_live=max(expires - time.time(), 0.001) if expires else None,
    )


if __name__ == "__main__":
    bridge(os.environ["SOURCE_URL"], os.environ["TARGET_URL"], sys.argv[1])
