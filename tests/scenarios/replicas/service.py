"""Runs replicas of `program.py` under steady traffic, and checks the order of their calls."""

import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from jmsclient import connect
from jmsclient.history import open_history
from tests.support.brokers.launching import die_with_parent
from tests.support.waiting import TIMEOUT, wait_until

POLICIES = 12
SEND_INTERVAL = 0.04
LOGGING = "import logging, runpy, sys; logging.basicConfig(level='INFO'); runpy.run_path(sys.argv.pop(1), run_name='__main__')"


class Call(NamedTuple):
    edge: str
    replica: str
    number: int
    at: float


class Service(ExitStack):
    """The replicas of one queue. `sender_url` is the broker's AMQP URL, and `url` that of the replicas."""

    def __init__(self, folder, sender_url, url, history, queue):
        super().__init__()
        self.url, self.sender_url, self.history, self.queue = url, sender_url, history, queue
        self.sent = 0
        self._folder = folder
        self._quiet = threading.Event()
        self._sender = threading.Thread(target=self._send)
        (folder / "CALLS").touch()
        with open_history(history, namespace="policies") as store:
            store.trust()

    def start(self, name, url=None):
        """Start a replica, and wait until its worker runs."""
        program = Path(__file__).with_name("program.py")
        command = [*die_with_parent(), sys.executable, "-c", LOGGING, program, name, url or self.url, self.history, self.queue]
        with (self._folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        wait_until(lambda: "'policies' runs" in self.log(name) or process.poll() is not None)
        assert process.poll() is None, self.log(name)
        return process

    def stop(self, process):
        process.send_signal(signal.SIGTERM)
        assert process.wait(TIMEOUT) == 0

    def log(self, name):
        return (self._folder / f"{name}.log").read_text()

    def logs(self):
        return "\n".join(f"{path.name}:\n{path.read_text()[-2500:]}" for path in sorted(self._folder.glob("*.log")))

    def begin_traffic(self):
        self._sender.start()
        self.callback(self.end_traffic)

    def end_traffic(self):
        self._quiet.set()
        self._sender.join()

    def _send(self):
        with connect(self.sender_url) as connection:
            while not self._quiet.wait(SEND_INTERVAL):
                # Neighbours share a policy, so two replicas would run them at the same time.
                connection.send(self.queue, {"number": self.sent, "policy": policy_of(self.sent)})
                self.sent += 1

    def calls(self, edge="start", replica=None):
        lines = [line.split() for line in (self._folder / "CALLS").read_text().splitlines(keepends=True) if line.endswith("\n")]
        calls = [Call(kind, name, int(number), float(at)) for kind, name, number, at in lines]
        return [call for call in calls if call.edge == edge and replica in (None, call.replica)]

    def wait_for_calls(self, replica=None, count=25):
        goal = len(self.calls(replica=replica)) + count
        wait_until(lambda: len(self.calls(replica=replica)) >= goal, message=self.logs)

    def let_pass(self, seconds):
        """Wait for the length of a fault."""
        time.sleep(seconds)

    def pause_between(self, first, second):
        """Return the seconds from the end of one replica's last call to the start of the other's first."""
        return self.calls("start", second)[0].at - self.calls("end", first)[-1].at

    def assert_order_is_kept(self):
        """Check that each message has run once or is parked, and that each policy's calls ran one after another, in order."""
        self.end_traffic()
        with open_history(self.history, namespace="policies") as store:

            def missing():
                parked = {int(message.id) for message in store.in_doubt()}
                return set(range(self.sent)) - {call.number for call in self.calls("end")} - parked

            wait_until(lambda: not missing(), message=lambda: f"{missing()} have not run\n{self.logs()}")
        ends = {call.number: call.at for call in self.calls("end")}
        for policy in range(POLICIES):
            starts = [call for call in self.calls() if policy_of(call.number) == policy]
            for first, second in pairwise(starts):
                assert first.number < second.number, f"{first} came before {second}\n{self.logs()}"
                assert ends.get(first.number, 0) <= second.at, f"{first} overlapped {second}\n{self.logs()}"


def policy_of(number):
    return number // 2 % POLICIES
