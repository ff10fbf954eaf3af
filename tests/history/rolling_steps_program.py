"""Runs one order of 40 steps on whichever release is imported, and prints its calls and its outcome.

The arguments are the history's URL, its namespace, and the step that times out.
"""

import sys
import time

from jmsclient import Delivery, Message, Worker, connect
from jmsclient.history import open_history

url, namespace, failing = sys.argv[1:]


def ship(name):
    print(name, flush=True)
    if name == failing:
        raise TimeoutError


def handle(order: str, delivery: Delivery) -> None:
    for number in range(40):
        delivery.once(f"ship-{number}", ship, f"ship-{number}")


with open_history(url, namespace=namespace) as history, connect("embedded:steps") as broker:
    if history.lookup("orders", "17", source="uuid") is None:
        broker.create_session().create_producer("orders").send(Message("order", properties={"uuid": "17"}))
    worker = Worker("embedded:steps", history=history)
    worker.trigger("orders", name="orders")(handle)
    with worker:
        while (entry := history.lookup("orders", "17", source="uuid")) is None or not (
            entry.state.value == "completed" or (entry.state.value == "in_doubt" and entry.decision is None)
        ):
            time.sleep(0.02)
    print(entry.outcome or f"parked as {entry.reason}")
