"""The soak run's service, which resembles the shop example. It writes its logs to the current folder.

Each successful handler call adds its message's number to FEED.runs. Each byte on stdin adds a sample to samples.jsonl.
"""

import gc
import json
import os
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import psutil

from jmsclient import Retry, Worker, WorkerOptions
from tests.scenarios.soak.traffic import ERROR_QUEUE, ORDERS, PRICES, TELEMETRY, WORKER_NAME

READ_AHEAD = "?readAheadAllowed=YES&readAheadClosePolicy="


def create_worker():
    worker = Worker(name=WORKER_NAME, options=WorkerOptions(request_timeout=60))
    _declare(worker, PRICES, f"{READ_AHEAD}DELIVER_ALL", seconds=0, non_persistent="bypass", in_doubt="run")
    _declare(worker, TELEMETRY, f"{READ_AHEAD}DELIVER_CURRENT", seconds=0.002, non_persistent="bypass", concurrency=4)
    _declare(worker, ORDERS, "", seconds=0.05, id_from="body.id", concurrency=4)
    threading.Thread(target=_serve_samples, daemon=True).start()
    return worker


def _declare(worker, feed, flags, *, seconds, **settings):
    log = os.open(f"{feed.name}.runs", os.O_WRONLY | os.O_APPEND)

    @worker.trigger(feed.name + flags, name=feed.name, error_destination=ERROR_QUEUE, retry=Retry(times=2, first=0.2), **settings)
    def handle(body: dict) -> None:
        if feed.always_fails(body["id"]):
            raise ConnectionRefusedError("this message always fails")
        os.write(log, b"%d\n" % body["id"])
        time.sleep(seconds)


def _serve_samples():
    while os.read(0, 1):
        with Path("samples.jsonl").open("a") as file:
            print(json.dumps(_sample()), file=file)


def _sample():
    """Collect the garbage, and return what the process still holds."""
    java = _java_memory()
    for _ in range(3):  # a Python object can hold a Java object that holds a Python object
        gc.collect()
        if java is not None:
            java.gc()
            time.sleep(0.1)  # another thread releases the Python objects that Java held
    process = psutil.Process()
    types = Counter(type(each).__name__ for each in gc.get_objects())
    sizes = {
        "objects": types.total(),
        "blocks": sys.getallocatedblocks(),  # includes strings and numbers, which the garbage collector does not list
        "threads": process.num_threads(),
        "descriptors": process.num_fds(),
    }
    if java is not None:
        java.gc()
        sizes["kB of Java heap"] = java.getHeapMemoryUsage().getUsed() // 1000
    return {"sizes": sizes, "types": types}


def _java_memory():
    """Return the JVM's memory bean, or None if the worker uses no Java client."""
    jpype = sys.modules.get("jpype")
    if jpype is None:
        return None
    jpype.JClass("java.lang.Thread").attachAsDaemon()  # otherwise the JVM would wait for this thread at exit
    return jpype.JClass("java.lang.management.ManagementFactory").getMemoryMXBean()
