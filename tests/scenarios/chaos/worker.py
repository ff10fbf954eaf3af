"""A worker with two chained triggers that logs each handler call. Arguments: broker URL, history URL, queue prefix, log file."""

import logging
import os
import sys
import time

import jmsclient
from jmsclient import events


def main(url: str, history: str, prefix: str, path: str) -> None:
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(message)s")
    log = os.open(path, os.O_WRONLY | os.O_APPEND)
    worker = jmsclient.Worker(url, history=history)

    def record(kind: str, number: int = 0) -> None:
        os.write(log, f"{kind} {number} {time.time()}\n".encode())

    def forward(source: str, target: str) -> None:
        @worker.trigger(f"{prefix}.{source}", concurrency=4, outbox=True)
        def handle(order: dict, delivery: jmsclient.Delivery) -> None:
            if "number" in order:  # other messages probe the broker
                record(source, order["number"])
                time.sleep(0.02)
                delivery.send(f"{prefix}.{target}", order)

    forward("orders", "invoices")
    forward("invoices", "receipts")
    events.subscribe(lambda event: event.name in ("link_lost", "link_flapping") and record("disconnected"))
    worker.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
