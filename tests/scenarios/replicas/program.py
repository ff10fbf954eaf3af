"""One replica of a service that books policies in order. It appends each call's start and end to the file CALLS."""

import os
import random
import sys
import time

from jmsclient import Worker
from jmsclient.history import owner

name, url, history, queue = sys.argv[1:]
owner.pid_scope = lambda pid: None  # as if each replica had its own host, on which the others cannot see it die
calls = os.open("CALLS", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
worker = Worker(url, name="policies", history=history)


@worker.trigger(queue, id_from="body.number", order_by="body.policy", concurrency=8, lease=3)
def book(change: dict):
    os.write(calls, f"start {name} {change['number']} {time.time()}\n".encode())
    time.sleep(random.uniform(0.02, 0.3))
    os.write(calls, f"end {name} {change['number']} {time.time()}\n".encode())


worker.run()
