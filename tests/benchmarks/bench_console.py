"""Measures the console's overhead on a busy worker, and its page's speed with 100,000 dead letters and 1,000 destinations."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cache, partial
from importlib.util import find_spec

from artemis_setup import broker
from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_trigger import flushed, redis_port

from jmsclient import Connection, Worker, WorkerOptions, connect, console
from jmsclient.operations.console.destinations import MAX_OTHER_DESTINATIONS
from jmsclient.web.server import HttpServer

URL, TOKEN = "embedded:console?private=yes", "0123456789abcdef"
HANDLER_SECONDS = 50e-6
"""The handler's run time. With the trigger's overhead, about 10,000 messages per second keep one core busy."""
VIEWER = f"""
import sys, time, urllib.request
while True:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({{}}))
    for line in opener.open(urllib.request.Request(sys.argv[1], headers={{"Authorization": "Bearer {TOKEN}"}})):
        if line.startswith(b"data"):
            print(flush=True)
    time.sleep(1)
"""
"""A program that makes the same requests as an open console page."""


@contextmanager
def running_worker(*, with_console: bool, servers: bool = False) -> Iterator[tuple[Connection, str, threading.Event]]:
    """Run a worker, and yield a connection, the console's URL and an event that is set when the order `last` is handled.

    With `servers`, the worker uses an Artemis that has a full page of other queues, and claims each order in Redis.
    """
    done = threading.Event()

    def book(order: str) -> None:
        end = time.perf_counter() + HANDLER_SECONDS
        while time.perf_counter() < end:
            pass
        if order == "last":
            done.set()

    url = broker().url if servers else URL
    worker = Worker(url, history=None, options=WorkerOptions() if with_console else WorkerOptions(heartbeat_interval=None))
    with tempfile.TemporaryDirectory() as folder, connect(url) as connection, ExitStack() as stack:
        if servers:
            flushed().close()
            for name in ("orders", *(f"airport-{number}" for number in range(MAX_OTHER_DESTINATIONS))):
                connection.administration.create_queue(name)
            worker.trigger("orders", history=f"redis://127.0.0.1:{redis_port()}/0", micro_batch=16, prefetch=1000)(book)
        else:
            worker.trigger("orders")(book)
            # This trigger gives the console a history to query and a heartbeat.
            worker.trigger("quiet", history=f"sqlite:{folder}/history.db")(book)
        stack.enter_context(worker)
        address = ""
        if with_console:
            application = console(worker, tokens={"bench": TOKEN})
            address = stack.enter_context(HttpServer("0", application)).url
            stack.enter_context(closing(application))
        yield connection, address, done


def rate(page: str | None, size: Size, *, servers: bool = False) -> float:
    """Return messages per second. `page` is "open", "closed", or None for a worker without console and heartbeat."""
    with running_worker(with_console=page is not None, servers=servers) as (connection, address, done), ExitStack() as stack:
        connection.administration.pause_consumption("orders")
        connection.create_session().create_producer("orders").send_many(["x"] * size.messages + ["last"])
        if page == "open":
            viewer = stack.enter_context(
                subprocess.Popen([sys.executable, "-c", VIEWER, f"{address}/api/events"], stdout=subprocess.PIPE)
            )
            stack.callback(viewer.kill)
            assert viewer.stdout.readline()
        started = time.perf_counter()
        connection.administration.resume_consumption("orders")
        done.wait()
        return size.messages / (time.perf_counter() - started)


@cache
def crowded_page(size: Size) -> tuple[float, float]:
    """Return the seconds until the first dead letters appear, and the number of browser tasks over 50 ms with 2,000 rows open."""
    if shutil.which("chromium") is None or find_spec("playwright") is None:
        raise BenchmarkSkipped("chromium or the package playwright is not installed")
    from playwright.sync_api import sync_playwright

    count = size.many // 10
    with running_worker(with_console=True) as (connection, address, _), sync_playwright() as playwright:
        for number in range(size.few):
            connection.administration.create_queue(f"airport-{number}")
        connection.create_session().create_producer("DLQ").send_many(["x"] * count)
        flags = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        page = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags).new_page()
        page.goto(f"{address}/#token={TOKEN}")
        page.get_by_text("See why").wait_for()
        result = page.evaluate(PAGE_SCRIPT, min(count, 2000))
    return result[0], result[1]


PAGE_SCRIPT = """async (wanted) => {
    const pause = (time) => new Promise((resolve) => setTimeout(resolve, time));
    const rows = () => document.querySelectorAll("article .rows li");
    const until = async (condition) => { while (!condition()) await pause(10); };
    const begun = performance.now();
    location.hash = "#/dead-letters";
    await until(() => rows().length);
    const first = (performance.now() - begun) / 1000;
    await until(() => document.querySelector("article button.first:enabled") && rows().length);
    for (let had; (had = rows().length) < wanted; ) {
        document.querySelector(".next button").click();
        await until(() => rows().length > had);
    }
    await pause(200);
    let long = 0;
    new PerformanceObserver((seen) => (long += seen.getEntries().length)).observe({type: "longtask"});
    for (let row = 0; row < wanted; row += 200) {
        rows()[row].scrollIntoView();
        rows()[row].querySelector("input").click();
        await pause(400);
    }
    return [first, long];
}"""

_lower = partial(Ratio, better="lower", pairs=1)
RATIOS = (
    Ratio(name="console: page open, to no console", ours=partial(rate, "open"), theirs=partial(rate, None), target=0.97),
    Ratio(name="console: page closed, to no console", ours=partial(rate, "closed"), theirs=partial(rate, None), target=0.99),
    Ratio(name="console: none, to none, which is the noise", ours=partial(rate, None), theirs=partial(rate, None)),
    Ratio(
        name="console: page open on Artemis and Redis, to no console",
        ours=partial(rate, "open", servers=True),
        theirs=partial(rate, None, servers=True),
        target=0.97,
    ),
    _lower(
        name="console: seconds to the first of 100,000 dead letters", ours=lambda size: crowded_page(size)[0], target=0.5, unit="s"
    ),
    _lower(
        name="console: tasks over 50 ms with 2,000 rows open", ours=lambda size: crowded_page(size)[1], target=0.5, unit="tasks"
    ),
)
