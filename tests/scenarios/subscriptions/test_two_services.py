"""Two services with two processes each follow one topic through kills, a broker restart and a period with no process running.

JMSCLIENT_TEST_SUBSCRIPTIONS=full runs 20 kills instead of 2, and adds the other brokers.
"""

import os
import random
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from jmsclient.history import open_history
from tests.support.brokers.fixtures import Artemis, BrokerJ, Classic, RabbitMQ4, started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire, OpenMq
from tests.support.brokers.launching import die_with_parent
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1500)
IS_FULL = os.environ.get("JMSCLIENT_TEST_SUBSCRIPTIONS") == "full"
KILLS = 20 if IS_FULL else 2
BROKERS = [Artemis, BrokerJ, RabbitMQ4, Classic, ArtemisCore, ClassicOpenWire, OpenMq] if IS_FULL else [Classic]
SERVICES = ("billing", "shipping")
ORDERS_PER_STEP = 40


class Scenario(ExitStack):
    def __init__(self, url, folder):
        super().__init__()
        self.folder = folder
        self.orders = []
        self._environment = {**os.environ, "JMSCLIENT_URL": url, "JMSCLIENT_JVM_OPTIONS": "-XX:TieredStopAtLevel=1"}
        self._log = self.enter_context((folder / "log").open("ab"))

    def start(self, *arguments):
        command = [*die_with_parent(), sys.executable, str(Path(__file__).with_name("programs.py")), *arguments]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": self._log}
        process = self.enter_context(subprocess.Popen(command, cwd=self.folder, env=self._environment, text=True, **pipes))
        self.callback(process.kill)
        return process

    def ready(self, process):
        assert process.stdout.readline() == "ready\n", self.log()
        return process

    def start_services(self):
        processes = {(name, number): self.start("service", name) for name in SERVICES for number in range(2)}
        return {key: self.ready(process) for key, process in processes.items()}

    def kill(self, process):
        assert process.poll() is None, self.log()
        process.kill()
        process.wait()

    def publish(self, publisher):
        orders = [str(len(self.orders) + number) for number in range(ORDERS_PER_STEP)]
        self.orders += orders
        print(*orders, file=publisher.stdin, flush=True)
        self.ready(publisher)

    def handled(self, service):
        return (self.folder / service).read_text().split()

    def in_doubt(self, service):
        with open_history(f"sqlite:{self.folder / 'history.db'}", namespace=service) as history:
            return {parked.id for parked in history.in_doubt()}

    def missing(self):
        return {service: set(self.orders) - set(self.handled(service)) - self.in_doubt(service) for service in SERVICES}

    def wait_until_done(self):
        wait_until(lambda: not any(self.missing().values()), 180, message=lambda: f"{self.missing()}\n{self.log()}")

    def log(self):
        return (self.folder / "log").read_text()[-3000:]

    def run(self, restart_broker):
        publisher = self.ready(self.start("publisher"))
        processes = self.start_services()
        for kill in range(KILLS):
            self.publish(publisher)
            if kill == KILLS // 2:
                restart_broker()
                self.publish(publisher)
            key = random.choice(list(processes))
            self.kill(processes[key])
            processes[key] = self.ready(self.start("service", key[0]))

        # With an unshared subscription, the consumer of each service is one of these two, so the other must take over.
        for number in range(2):
            for name in SERVICES:
                self.kill(processes[name, number])
            self.publish(publisher)
            if number == 0:
                self.wait_until_done()

        self.start_services()
        self.wait_until_done()
        for service in SERVICES:
            handled, in_doubt = Counter(self.handled(service)), self.in_doubt(service)
            print(f"{service}: {len(self.orders)} published, {len(handled)} handled, {len(in_doubt)} In Doubt")
            assert max(handled.values()) == 1, handled.most_common(5)
            assert len(in_doubt) <= 2 * (KILLS + 2), "a kill leaves at most the two running calls In Doubt"


@pytest.mark.slow
def test_each_service_handles_every_message_once_on_the_embedded_broker(tmp_path):
    """When the process that holds the store is killed, one of the others opens the store, which restarts the broker."""
    with Scenario("embedded:?store=store.db&attach=yes&reconnect=true", tmp_path) as scenario:
        holder = scenario.ready(scenario.start("broker"))
        scenario.run(lambda: scenario.kill(holder))


@pytest.mark.real
@pytest.mark.parametrize("kind", BROKERS, ids=lambda kind: kind.name)
def test_each_service_handles_every_message_once(kind, tmp_path, tmp_path_factory):
    with contextmanager(started)(kind, tmp_path_factory) as broker, Scenario(broker.url, tmp_path) as scenario:

        def restart():
            broker.store_declarations()
            broker.kill()
            broker.start()

        scenario.run(restart)
