"""Measures the redelivery delay of the target's queues."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from jmsclient import AcknowledgeMode, Connection
from jmsclient.transport.probe import MAX_REDELIVERY_DELAY, NoRedeliveryError
from tests.acceptance.stage import TIMEOUT, Stage

TRIALS = 3
CLEAR_DELAY = 2.0
"""Seconds above which one trial is enough. A shorter time may only show that the server was busy."""


def measure_delay(stage: Stage) -> str:
    """Return the longest delay of the three queues, in seconds. Raises NoRedeliveryError if it is too long for the scenes."""
    with ThreadPoolExecutor() as threads:
        return str(max(threads.map(partial(_delay_of, stage.connection), stage.target.queues)))


def _delay_of(connection: Connection, queue: str) -> float:
    delays = [_time_redelivery(connection, queue)]
    while 0 < min(delays) < CLEAR_DELAY and len(delays) < TRIALS:
        delays.append(_time_redelivery(connection, queue))
    return min(delays)


def _time_redelivery(connection: Connection, queue: str) -> float:
    """Return the seconds that a redelivery takes, or 0 if it keeps its place, as it also does on a slow or distant server."""
    with connection.create_session(AcknowledgeMode.CLIENT) as session:
        producer = session.create_producer(queue)
        consumer = session.create_consumer(queue, prefetch=1)
        producer.send("returned")
        assert consumer.receive(TIMEOUT) is not None, f"a message that was sent to {queue} did not arrive"
        started = time.monotonic()
        session.recover()
        producer.send("later")
        for _ in range(2):
            if (message := consumer.receive(MAX_REDELIVERY_DELAY)) is None:
                raise NoRedeliveryError(queue)
            message.acknowledge()
        return time.monotonic() - started if message.text == "returned" else 0.0
