"""Soaks one route, in its own process because a process has only one JVM. Arguments: route, folder, rounds, cuts per round.

A round has 30 seconds of traffic, and then a silence in which the worker's idle threads and sessions end. The worker is measured
only after that silence, so all samples show the same state.
"""

import json
import signal
import sys
import threading
import time
from contextlib import ExitStack
from itertools import groupby
from pathlib import Path
from urllib.parse import quote, urlencode

import jmsclient
from jmsclient.history import open_history
from jmsclient.message.envelope import decode
from tests.scenarios.chaos.chain import TIMEOUT
from tests.scenarios.chaos.scenes import running
from tests.scenarios.soak.traffic import ERROR_QUEUE, FEEDS, PACES, TICKS_PER_SECOND, WORKER_NAME, cut_times
from tests.scenarios.soak.verdicts import MIN_SAMPLES, Ledger, growth_faults, message_faults, outcomes, repeats
from tests.scenarios.soak.worker_process import SoakError, WorkerProcess
from tests.support.brokers.artemis import Artemis
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire
from tests.support.brokers.launching import NotAvailable, need
from tests.support.brokers.proxy import Proxy
from tests.support.servers.redis import RedisServer

ROUTES = {"amqp": Artemis, "artemis": ArtemisCore, "openwire": ClassicOpenWire}
"""The broker for each scheme of the worker's URL."""
ROUND_SECONDS = 60
IDLE_SECONDS = 23
"""Longer than the 20 seconds for which the worker keeps an idle thread."""
STALL_SECONDS = 60
"""How long a silent worker gets to run a feed's last message. A cut may have lost that message."""


class SoakRun:
    """Sends the traffic through `session`, cuts the worker's connections at `proxy`, and keeps the ledgers."""

    def __init__(self, route, session, proxy, worker, history):
        self._route = route
        self._session = session
        self._proxy = proxy
        self._worker = worker
        self._history = history
        self._ledgers = {feed.name: Ledger(feed=feed) for feed in FEEDS}
        self._producers = {
            (feed.name, persistent): session.create_producer(feed.name, persistent=persistent, send_timeout=TIMEOUT)
            for feed in FEEDS
            for persistent in (False, True)
        }

    def run(self, rounds, cuts):
        """Run the rounds, each with this many cuts, and return the faults. Raises SoakError."""
        started = time.monotonic()
        samples = []
        for number in range(1, rounds + 1):
            self._run_round(cuts)
            samples.append(self._worker.sample())
            self._report_progress(f"{number}/{rounds}", number * cuts, samples[-1])
            _sleep_until(started + number * ROUND_SECONDS)
        self._worker.stop()
        faults = self._account(rounds * cuts)
        if rounds < MIN_SAMPLES:
            report(self._route, f"growth is not judged in less than {MIN_SAMPLES} minutes")
            return faults
        return faults + growth_faults(samples)

    def _run_round(self, cuts):
        ran_before = {name: len(ledger.runs) for name, ledger in self._ledgers.items()}
        self._send_traffic(cuts)
        self._read_dead_letters(ERROR_QUEUE)  # old messages would keep Classic from deleting its journal files
        self._wait_until_idle()
        for name, ledger in self._ledgers.items():
            if len(ledger.runs) == ran_before[name]:
                raise SoakError(f"the trigger {name!r} ran no new message in a whole round")

    def _send_traffic(self, cuts):
        started = time.monotonic()
        for seconds in cut_times(cuts):
            timer = threading.Timer(seconds, self._proxy.cut)
            timer.daemon = True
            timer.start()
        for tick in range(len(PACES) * TICKS_PER_SECOND):
            _sleep_until(started + tick / TICKS_PER_SECOND)
            for feed in FEEDS:
                self._send(feed, feed.count_at(tick))

    def _send(self, feed, count):
        ledger = self._ledgers[feed.name]
        numbers = [number for number in range(ledger.sent + 1, ledger.sent + count + 1) for _ in range(feed.copies(number))]
        for persistent, group in groupby(numbers, feed.is_persistent):
            self._producers[feed.name, persistent].send_many([json.dumps({"feed": feed.name, "id": number}) for number in group])
        ledger.sent += count

    def _wait_until_idle(self):
        active_at = time.monotonic()

        def is_idle():
            nonlocal active_at
            if self._read_runs():
                active_at = time.monotonic()
            caught_up = all(
                ledger.sent in ledger.runs or ledger.feed.always_fails(ledger.sent) for ledger in self._ledgers.values()
            )
            return time.monotonic() - active_at > (IDLE_SECONDS if caught_up else STALL_SECONDS)

        self._worker.wait(is_idle, "finish a round's messages")

    def _read_runs(self):
        """Add the new handler calls to the ledgers, and return whether there were any."""
        new_runs = {feed.name: self._worker.new_runs(feed) for feed in FEEDS}
        for name, numbers in new_runs.items():
            self._ledgers[name].runs.update(numbers)
        return any(new_runs.values())

    def _read_dead_letters(self, queue):
        for body in self._drain(queue):
            self._ledgers[body["feed"]].dead_lettered.add(body["id"])

    def _drain(self, queue):
        with self._session.create_consumer(queue) as consumer:
            return [json.loads(message.text) for message in iter(lambda: consumer.receive(2), None)]

    def _report_progress(self, minute, cuts, sample):
        sent = sum(ledger.sent for ledger in self._ledgers.values())
        ran = sum(len(ledger.runs) for ledger in self._ledgers.values())
        sizes = ", ".join(f"{size:,} {name}" for name, size in sample.items())
        report(self._route, f"minute {minute}: {sent:,} sent, {ran:,} ran, {cuts} cuts; {sizes}")

    def _account(self, cuts):
        """Find the messages that did not run, report each feed's outcomes, and return the faults."""
        self._read_runs()
        for queue in (ERROR_QUEUE, "DLQ", "ActiveMQ.DLQ"):
            self._read_dead_letters(queue)
        faults = []
        for name, ledger in self._ledgers.items():
            ledger.left = {body["id"] for body in self._drain(name)}
            ledger.parked = {json.loads(decode(parked.envelope).body())["id"] for parked in self._history.in_doubt(name)}
            counts = " + ".join(f"{len(numbers):,} {outcome}" for outcome, numbers in outcomes(ledger).items())
            report(self._route, f"{name}: {ledger.sent:,} sent = {counts}; {len(repeats(ledger)):,} ran twice")
            faults += message_faults(ledger, cuts)
        return faults


def soak(route, folder, rounds, cuts):
    """Start the route's servers and worker, run the rounds, and return the faults."""
    (folder / "broker").mkdir(parents=True)
    with ExitStack() as stack:
        redis = RedisServer(folder / "redis", program=need("redis-server"))
        stack.callback(redis.stop)
        history = stack.enter_context(open_history(redis.url, namespace=WORKER_NAME))
        history.trust()
        broker = stack.enter_context(running(ROUTES[route](folder / "broker")))
        sender_url = _url("amqp" if isinstance(broker, Artemis) else route, broker)  # AMQP saves a JVM
        connection = stack.enter_context(jmsclient.connect(sender_url, request_timeout=TIMEOUT))
        proxy = stack.enter_context(Proxy(_url(route, broker)))
        worker = stack.enter_context(WorkerProcess(folder, proxy.url, redis.url))
        report(route, "the worker has started")
        return SoakRun(route, connection.create_session(), proxy, worker, history).run(rounds, cuts)


def report(route, text):
    sys.stdout.write(f"{route:8}  {text}\n")  # one write, so that the routes' lines do not mix
    sys.stdout.flush()


def _url(scheme, broker):
    parameters = {"max_reconnect_delay": 1}  # frequent cuts would raise the delay until the worker misses whole bursts
    if scheme != "amqp":
        parameters["classpath"] = broker.jars
    login = f"{broker.user}:{quote(broker.password, safe='')}"
    return f"{scheme}://{login}@127.0.0.1:{broker.port}?{urlencode(parameters, quote_via=quote)}"


def _sleep_until(moment):
    time.sleep(max(0, moment - time.monotonic()))


def main(route, folder, rounds, cuts):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # stops the servers on the way out
    try:
        faults = soak(route, Path(folder), int(rounds), int(cuts))
    except (NotAvailable, SoakError) as error:
        faults = [error]
    except Exception as error:
        report(route, f"FAILED: {type(error).__name__}: {error}")
        raise  # the traceback goes to the route's log
    for fault in faults:
        report(route, f"FAILED: {fault}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
