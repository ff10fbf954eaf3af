"""A child process for test_rolling_update.py. It runs a worker on a private embedded broker.

The program also runs against the oldest release, so it must use only names that that release has.

Arguments: history URL, namespace. Each input line, `QUEUE BODY`, sends a message whose uuid is its body. The program prints the
folder that jmsclient was imported from, and then one line per event: `EVENT ID ATTEMPT`.
"""

from __future__ import annotations

import sys
import threading
from pathlib import Path
from typing import Any

import jmsclient
from jmsclient import Delivery, Message, Worker, connect
from jmsclient.errors import TransientError
from jmsclient.events import Event, subscribe
from jmsclient.history import open_history
from jmsclient.options import TriggerOptions

URL = "embedded:rolling"
LEASE = 4.0
NEVER = threading.Event()


def print_event(event: str, id: str | None, attempt: int) -> None:  # noqa: A002
    sys.stdout.write(f"{event} {id} {attempt}\n")
    sys.stdout.flush()


def on_event(event: Event) -> None:
    if event.area == "trigger" and "attempt" in event.fields:
        print_event(event.name, event.fields["id"], event.fields["attempt"])


def main(history: str, namespace: str) -> None:
    print(f"imported from {Path(jmsclient.__file__).parents[1]}", flush=True)
    worker = Worker(URL, history=open_history(history, namespace=namespace))

    old = not hasattr(jmsclient, "Retry")
    retry: dict[str, Any] = {"max_retries": 1, "retry_interval": 600.0} if old else {"retry": jmsclient.Retry(1, first=600.0)}
    settings: dict[str, Any] = {**retry, "options": TriggerOptions(in_progress_delay=0.5)}

    @worker.trigger("queue:///orders", name="orders", lease=LEASE, concurrency=4, **settings)
    def book(body: str, delivery: Delivery) -> None:
        print_event("run", body, delivery.attempt)
        if delivery.attempt == 1 and body == "busy":
            raise TransientError(body)
        if delivery.attempt == 1 and body == "slow":
            NEVER.wait()

    @worker.join(["queue:///left", "queue:///right"], "and", lambda message: "pair", name="pairs", lease=LEASE)
    def pair(bodies: list[str]) -> None:
        print_event("run", "+".join(bodies), 1)

    subscribe(on_event)
    with worker, connect(URL) as connection:
        producer = connection.create_session().create_producer()
        for line in sys.stdin:
            queue, body = line.split()
            producer.send(Message(body, properties={"uuid": body}), destination=f"queue:///{queue}")


if __name__ == "__main__":
    main(*sys.argv[1:])
