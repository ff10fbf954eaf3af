"""The processes of the subscription scenario. Each prints "ready" when it has started. JMSCLIENT_URL names the broker."""

import os
import random
import sys
import time

from jmsclient import JmsClientError, Worker, WorkerOptions, connect

URL, TOPIC = os.environ["JMSCLIENT_URL"], "topic:///orders"
MAX_RUN_TIME = 1800.0
REQUEST_TIMEOUT = 180.0  # four Java clients start at once


def service(name):
    """Append each order to the file `name`. All services share one history file."""
    worker = Worker(URL, name=name, history="sqlite:history.db", options=WorkerOptions(request_timeout=REQUEST_TIMEOUT))
    file = os.open(name, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    @worker.trigger(TOPIC, subscription=name, concurrency=2, lease=2.0)
    def record(order: str) -> None:
        time.sleep(random.uniform(0.0, 0.03))
        os.write(file, f"{order}\n".encode())

    with worker:
        print("ready", flush=True)
        worker.wait(MAX_RUN_TIME)


def publisher():
    """Publish the orders on each line of the standard input. An unconfirmed order is published again with the same uuid."""
    with connect(URL, request_timeout=REQUEST_TIMEOUT) as connection:
        if "broker-j" in connection.metadata.provider_name.lower():
            connection.administration.create_topic("orders")
        producer = connection.create_session().create_producer(TOPIC)
        print("ready", flush=True)
        for line in sys.stdin:
            for order in line.split():
                while not _publish(producer, order):
                    time.sleep(0.2)
            print("ready", flush=True)


def _publish(producer, order):
    try:
        producer.send(order, properties={"uuid": order})
    except JmsClientError:
        return False
    return True


def broker():
    """Hold the store of an embedded broker, to which the other processes attach."""
    with connect(URL):
        print("ready", flush=True)
        time.sleep(MAX_RUN_TIME)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
