"""A worker with two chained triggers that write a row and an outbox message in a `HistoryTransaction`, and log each call.

Arguments: queue prefix, log file, and the options of `jmsclient run`.
"""

import os
import sys
import time

import jmsclient
from jmsclient.cli.main import main
from jmsclient.history import HistoryTransaction

prefix, path, *options = sys.argv[1:]
log = os.open(path, os.O_WRONLY | os.O_APPEND)
worker = jmsclient.Worker()


def forward(source: str, target: str) -> None:
    @worker.trigger(f"{prefix}.{source}", concurrency=2, outbox=True)
    def handle(order: dict, delivery: jmsclient.Delivery, transaction: HistoryTransaction) -> None:
        if "number" in order:  # other messages probe the broker
            transaction.connection.execute("INSERT INTO runs VALUES (%s, %s, %s)", (prefix, source, order["number"]))
            os.write(log, f"{source} {order['number']} {time.time()}\n".encode())
            time.sleep(0.02)
            delivery.send(f"{prefix}.{target}", order)


forward("orders", "invoices")
forward("invoices", "receipts")

if __name__ == "__main__":
    sys.exit(main(["run", "__main__:worker", *options]))
