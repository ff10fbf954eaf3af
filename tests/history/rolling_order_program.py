"""A child process for test_rolling_update.py. It runs an ordered trigger with three steps, until its input ends.

It also runs against the previous release. Its arguments are the broker's URL, the history's URL, the namespace and the selector.
It prints each effect as `STEP BODY`. A message's property `fault` makes the step `charge` hang or time out after its effect.
"""

import sys
import threading
from pathlib import Path

import jmsclient
from jmsclient import Delivery, Worker
from jmsclient.history import open_history

broker, url, namespace, selector = sys.argv[1:]


def report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def call(step, order, fault):
    report(f"{step} {order}")
    if step == "charge" and fault == "hang":
        threading.Event().wait()
    if step == "charge" and fault == "timeout":
        raise TimeoutError


def handle(order: str, delivery: Delivery) -> None:
    for step in ("reserve", "charge", "ship"):
        delivery.once(step, call, step, order, delivery.message.properties.get("fault"))


with open_history(url, namespace=namespace) as history:
    worker = Worker(broker, history=history)
    settings = {"order_by": "properties.customer", "concurrency": 4, "in_doubt": "run", "lease": 4.0}
    worker.trigger("orders", name="orders", selector=selector or None, **settings)(handle)
    with worker:
        report(f"started from {Path(jmsclient.__file__).parents[1]}")
        sys.stdin.read()
