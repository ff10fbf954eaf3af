"""A worker with 16 handlers that finish out of order. Each run is appended to the file `done`."""

import os
import random
import time

from jmsclient import Worker

QUEUE = os.environ["QUEUE"]
FAILED = os.environ.get("FAILED", f"{QUEUE}_failed")
worker = Worker(name="shop")
done = os.open("done", os.O_WRONLY | os.O_APPEND | os.O_CREAT)


@worker.trigger(QUEUE, concurrency=16, lease=5, max_deliveries=50, in_doubt="dead_letter", error_destination=FAILED)
def book(order: str) -> None:
    if order == "bad" and not os.path.exists("fixed"):
        raise ValueError(order)
    time.sleep(random.Random(order).uniform(0, 0.4))
    os.write(done, f"{order}\n".encode())
