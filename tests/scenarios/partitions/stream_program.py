"""A worker that appends its name and each message of a stream to a file. Arguments: name, broker URL, stream and lease."""

import logging
import sys

from jmsclient import Worker

name, url, stream, lease = sys.argv[1:]
logging.basicConfig(filename=f"{name}.log", level=logging.INFO)
worker = Worker(url, name="billing", history="sqlite:history.db")


@worker.trigger(f"{stream}?offset=next", subscription="billing", lease=float(lease))
def bill(event: str) -> None:
    with open("billed", "a") as file:
        file.write(f"{name} {event}\n")


worker.run()
