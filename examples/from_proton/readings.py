"""Store the readings that wait on a queue. See README.md."""

from collections.abc import Callable

from jmsclient import AcknowledgeMode, connect


def drain(url: str, store: Callable[[object], None], timeout: float = 5.0) -> None:
    with connect(url) as connection:
        session = connection.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer("readings", prefetch=100)
        while message := consumer.receive(timeout=timeout):
            store(message.body)
            message.acknowledge()
