"""The lines of `jmsclient explain` on kills, stops and replicas hold for real processes on Artemis and RabbitMQ."""

from __future__ import annotations

import signal
import threading
from pathlib import Path
from uuid import uuid4

import pytest

from jmsclient import Worker, connect
from jmsclient.cli.config_checks import check_start
from jmsclient.cli.explanation.fates import Subject
from jmsclient.cli.explanation.lines import line_of
from jmsclient.cli.explanation.sentences import Consequence, Mark, Sentence
from jmsclient.cli.explanation.situations import SITUATIONS
from jmsclient.history import open_history
from jmsclient.options import DefaultReadAhead
from tests.scenarios.explain.application import HISTORY, LABELS, RELEASE_FILE, TRIGGERS, create_worker
from tests.support.cli import jmsclient  # noqa: F401  a fixture
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real

ROOT = Path(__file__).parents[3]
RUNNING, *BUFFERED = LABELS
LAST = "last"
"""The label of a message that is sent after the restart. Each trigger is serial, so this one ends its work."""
SITUATION = {situation.name: situation for situation in SITUATIONS}
ABOUT_THE_RUNNING_MESSAGE = (Sentence.KILLED, Sentence.STOP_RUNNING)


@pytest.fixture(params=["artemis", "rabbitmq42"])
def broker(request):
    return request.param


class Service:
    """Runs the application twice as a process: until it is killed or stopped, and then to finish the work."""

    def __init__(self, commands, url):
        self.commands = commands
        self.url = url
        self.prefix = f"explain-{uuid4().hex[:8]}"

    def start(self, *flags, holds):
        address = f"tests.scenarios.explain.application:create_worker({self.prefix!r}, holds={holds})"
        process = self.commands.start("run", address, "--url", self.url, "--app-dir", str(ROOT), "--log-level", "debug", *flags)
        process.wait_for("worker 'default' runs")
        return process

    def send(self, *labels):
        with connect(self.url) as connection:
            for name, (address, settings) in TRIGGERS.items():
                for label in labels:
                    destination = address.format(f"{self.prefix}.{name}")
                    properties = {"uuid": label, "trigger": name}
                    connection.send(destination, label, properties=properties, persistent="non_persistent" not in settings)

    def start_and_hold(self, *flags):
        self.first = self.start(*flags, holds=True)
        self.send(*LABELS)
        for name in TRIGGERS:
            self.first.wait_for(f"holds {name} {RUNNING}\n")

    def finish(self):
        self.first.wait_for_exit()
        self.second = self.start(holds=False)
        self.send(LAST)
        for name in TRIGGERS:
            self.second.wait_for(f"ran {name} {LAST}\n")
        self.second.signal(signal.SIGTERM)
        assert self.second.wait_for_exit() == 0, self.second.text()
        with open_history(HISTORY) as history:
            self.parked = {(parked.trigger, parked.id) for parked in history.in_doubt()}
        with connect(self.url) as connection:
            connection.send(f"{self.prefix}.failed", LAST, priority=0)
            letters = connection.create_session().create_consumer(f"{self.prefix}.failed")
            self.dead_letters = set()
            while (letter := letters.receive(30)).text != LAST:
                self.dead_letters.add((letter.properties["trigger"], letter.text))

    def outcomes(self, name, label):
        """Return the names of what became of a message. A dropped message looks like a lost one."""
        findings = [
            (f"resolved {name} {label}\n" in self.second.text(), {Consequence.RESOLVED}),
            ((name, label) in self.parked, {Consequence.PARKED}),
            ((name, label) in self.dead_letters, {Consequence.DEAD_LETTERED}),
            (f"ran {name} {label}\n" in self.first.text(), {Consequence.RUNS}),
            (f"ran {name} {label}\n" in self.second.text(), {Consequence.RUNS_AGAIN if label == RUNNING else Consequence.KEPT}),
        ]
        return next((outcomes for is_found, outcomes in findings if is_found), {Consequence.LOST, Consequence.DROPPED})

    def check(self, situation, *, grace=None, outlasts_grace=True):
        """Compare each trigger's line with its messages. Return the outcomes of the sentences about buffered messages."""
        seen = {}
        for declaration in check_start(create_worker(self.prefix), opens_files=False):
            name = declaration.name
            subject = Subject(declaration, grace, DefaultReadAhead.UNKNOWN, persistent="non_persistent" not in TRIGGERS[name][1])
            line = line_of(subject, situation)
            said = {statement.sentence: set(statement.fate.outcomes) for statement in situation.statements(subject)}
            running = self.outcomes(name, RUNNING)
            about_running = set().union(*(said.pop(sentence, ()) for sentence in ABOUT_THE_RUNNING_MESSAGE))
            assert running & (about_running if outlasts_grace else {Consequence.RUNS}), (name, running, line.text)
            assert Mark.TWICE in line.marks or not running & {Consequence.RUNS_AGAIN, Consequence.RESOLVED}, (name, line)

            about_buffered = set().union(*said.values()) or (
                {Consequence.LOST} if Consequence.LOST in about_running else {Consequence.KEPT}
            )
            for label in BUFFERED:
                buffered = self.outcomes(name, label)
                if buffered <= {Consequence.PARKED, Consequence.DEAD_LETTERED} and buffered <= about_running:
                    buffered = {Consequence.SHARED}
                assert buffered & about_buffered, (name, label, buffered, line.text)
                assert Mark.LOST in line.marks or Consequence.LOST not in buffered | running, (name, line)
                for sentence in said:
                    seen.setdefault(sentence, set()).update(buffered)
        return seen


@pytest.fixture
def service(broker, request, jmsclient, monkeypatch):  # noqa: F811
    monkeypatch.chdir(jmsclient.folder)
    return Service(jmsclient, request.getfixturevalue(f"{broker}_url"))


def test_kill_ends_as_its_line_says(service, broker):
    service.start_and_hold()
    service.first.process.kill()
    service.finish()
    seen = service.check(SITUATION["kill"])
    if broker != "artemis":  # Artemis counts the deliveries after some kills, and not after others
        assert seen[Sentence.KILLED_WITH_BUFFER] == {Consequence.SHARED}
        assert service.outcomes("no_history", RUNNING) == {Consequence.DEAD_LETTERED}


def test_stop_that_outlasts_the_grace_period_ends_as_its_line_says(service, broker):
    if broker != "artemis":
        service.url += "?declare=classic"  # such a queue marks a returned message as redelivered
    service.start_and_hold("--grace", "0.5")
    service.first.signal(signal.SIGTERM)
    service.finish()
    seen = service.check(SITUATION["stop"], grace=0.5)
    assert seen[Sentence.STOP_RETURNED] == {Consequence.KEPT if broker == "artemis" else Consequence.SHARED}
    assert Consequence.LOST in seen[Sentence.STOP_CUTS_SHORT]


def test_graceful_stop_ends_as_its_line_says(service):
    service.start_and_hold()
    service.first.signal(signal.SIGTERM)
    service.first.wait_for("but first handles")
    service.first.wait_for("discarded (acknowledged by read ahead")
    RELEASE_FILE.touch()
    service.finish()
    seen = service.check(SITUATION["stop"], outlasts_grace=False)
    assert seen[Sentence.STOP_DELIVERS_ALL] == {Consequence.RUNS}
    assert Consequence.LOST in seen[Sentence.STOP_DISCARDS]


@pytest.mark.parametrize(
    ("queue", "properties", "outcome"),
    [
        ("plain", {}, Consequence.OVERTAKEN),
        ("q.exclusive", {}, Consequence.IN_ORDER),
        ("grouped", {"JMSXGroupID": "one"}, Consequence.IN_ORDER),
    ],
)
def test_only_the_broker_keeps_the_order_of_several_workers(artemis, queue, properties, outcome):
    name = queue if queue == "q.exclusive" else f"explain-{uuid4().hex[:8]}"
    handled, is_overtaken = [], threading.Event()

    def handle(number: str) -> None:
        if number == "0":  # a slow call, unless another worker overtakes it
            is_overtaken.wait(30 if outcome is Consequence.OVERTAKEN else 0.5)
        handled.append(int(number))
        is_overtaken.set()

    workers = [Worker(artemis.url), Worker(artemis.url)]
    for worker in workers:
        worker.trigger(name)(handle)
    with workers[0], workers[1], connect(artemis.url) as connection:
        for number in range(20):
            connection.send(name, str(number), properties=properties)
        wait_until(lambda: len(handled) == 20)
    assert (Consequence.IN_ORDER if handled == sorted(handled) else Consequence.OVERTAKEN) is outcome
    assert outcome in Sentence.ORDER_REPLICAS.outcomes
