"""The processes of a `JavaChain`. Arguments: role, broker URL, history URL, log file, and the triggers' queues."""

import logging
import os
import signal
import sys
import time
from contextlib import suppress
from itertools import count

import jmsclient
from jmsclient import events

GROUPS = 4
HANDLER_SECONDS = 0.25
"""Most of the interval between a group's orders, so that every fault interrupts a handler of each trigger."""
SEND_INTERVAL = 0.1


def work(url, history, queues, record):
    worker = jmsclient.Worker(url, history=history, options=jmsclient.WorkerOptions(request_timeout=60))

    def declare(queue):
        kind = queue.rpartition(".")[2]

        @worker.trigger(
            queue, concurrency=GROUPS, order_by=kind == "grouped" or None, transacted=kind == "transacted", outbox=kind == "outbox"
        )
        def handle(order: str, delivery: jmsclient.Delivery):
            record(kind, order)
            if kind == "transacted":  # send first, so that a fault interrupts the commit instead of the send
                with delivery.session.create_producer(f"{queue}.out") as producer:
                    producer.send(order)
            elif kind != "grouped":
                delivery.send(f"{queue}.out", order, properties={"_AMQ_DUPL_ID": order} if kind == "deduplicated" else {})
            time.sleep(HANDLER_SECONDS)

    for queue in queues:
        declare(queue)
    events.subscribe(lambda event: event.name in ("link_lost", "link_flapping") and record("disconnected", 0))
    signal.signal(signal.SIGTERM, lambda *_: worker.request_stop())
    with worker:
        record("ready", 0)
        worker.wait()


def send(url, history, queues, record):
    """Send each order to all queues in one transaction. An unconfirmed order is not repeated, and need not arrive."""
    numbers = count()
    with jmsclient.connect(url, request_timeout=60) as connection:
        while True:
            with suppress(jmsclient.JmsClientError), connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED) as session:
                producers = [session.create_producer(queue) for queue in queues]
                for number in numbers:
                    time.sleep(SEND_INTERVAL)
                    for producer in producers:
                        producer.send(str(number), properties={"JMSXGroupID": str(number % GROUPS)})
                    session.commit()
                    record("sent", number)


def read(url, history, queues, record):
    with jmsclient.connect(url, request_timeout=60) as connection, connection.create_session() as session:
        for queue in [*(f"{queue}.out" for queue in queues), "DLQ", "ActiveMQ.DLQ"]:
            consumer = session.create_consumer(queue)
            while (message := consumer.receive(1)) is not None:
                record("dead" if queue.endswith("DLQ") else queue.split(".")[-2], message.text)


def main(role, url, history, path, *queues):
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(process)d %(message)s")
    log = os.open(path, os.O_WRONLY | os.O_APPEND)
    program = {"work": work, "send": send, "read": read}[role]
    program(url, history, queues, lambda kind, number: os.write(log, f"{kind} {number} {time.time()} {os.getpid()}\n".encode()))


if __name__ == "__main__":
    main(*sys.argv[1:])
