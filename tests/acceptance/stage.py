"""The fixture of a scene: three empty queues, a connection, a new history, and shorthand for the public API."""

import io
import pickle
import signal
import subprocess
import sys
import uuid
from contextlib import redirect_stderr, redirect_stdout
from functools import cached_property

from jmsclient import ConnectionLostError, JmsClientError, Worker, connect
from jmsclient.cli.main import jmsclient as command_line
from jmsclient.history import open_history
from tests.acceptance import network
from tests.support.waiting import TIMEOUT, wait_until

TRIGGER = NAMESPACE = "acceptance"


class NotApplicable(Exception):  # noqa: N818  it is an outcome, not a failure
    """Raised with the name of something that a scene needs and the target lacks."""


def expect(subject, actual, expected):
    """Fail the scene unless the values are equal. A bare `assert` would not show the values, because scenes run without pytest."""
    if actual != expected:
        raise AssertionError(f"{subject}: expected {expected!r}, got {actual!r}")


def numbers(count):
    return [str(number) for number in range(count)]


def wait_for_runs(runs, count):
    wait_until(lambda: len(runs) >= count, TIMEOUT, message=lambda: f"Expected {count} handler runs, got {runs!r}")


class Stage:
    """One scene's access to the target. Workers consume `source`, send to `output`, and dead-letter to `failed`."""

    def __init__(self, target, folder):
        self.target, self.folder, self.url = target, folder, target.url
        self.source, self.output, self.failed = target.queues
        self.history_url = f"sqlite:{folder / 'history.db'}"
        self.events = []
        """The names of the warnings and errors that the library has emitted during the scene."""

    @cached_property
    def connection(self):
        return connect(self.url)

    def disconnect(self):
        """Close the scene's own connection. Its next use opens a new one."""
        if connection := vars(self).pop("connection", None):
            connection.close()

    def require(self, *capabilities):
        """End the scene as not applicable unless these fields of `Capabilities` are true."""
        for name in capabilities:
            if not getattr(self.connection.capabilities, name):
                raise NotApplicable(name.replace("_", " "))

    def require_network(self):
        self.connection.start()
        if not network.is_connected():
            raise NotApplicable("a TCP connection")

    def require_other_processes(self):
        self.connection.start()
        if not (network.is_connected() or "attach=yes" in self.url or "bindings=yes" in self.url):
            raise NotApplicable("a broker that other processes can reach")

    def temporary_queue(self, connection):
        try:
            return connection.create_session().create_temporary_queue()
        except ConnectionLostError:
            raise
        except JmsClientError as error:  # the provider has none, or the user may not create one
            raise NotApplicable("temporary queues") from error

    def subscription(self):
        """Return the topic and the name for a durable subscription, which is deleted after the scene."""
        self.require("durable_subscriptions")
        if self.target.topic is None:
            raise NotApplicable("TOPIC")
        name = f"{self.target.subscription}{self.folder.name}"
        (self.folder / "subscription").write_text(name)  # a file, because another process cleans up after a failure
        return self.target.topic, name

    def unsubscribe(self):
        if (record := self.folder / "subscription").exists():
            self.cli("subscriptions", "unsubscribe", record.read_text(), "--topic", self.target.topic, "--yes")
            record.unlink()

    def worker(self, handler, source=None, **settings):
        """Return a worker with one trigger, to be run in a `with` block. `settings` are those of `Worker.trigger`."""
        if settings.get("transacted"):
            self.require("transactions")
        worker = Worker(self.url, name=NAMESPACE, history=settings.pop("history", self.history_url))
        worker.trigger(source or self.source, name=TRIGGER, error_destination=self.failed, **settings)(handler)
        return worker

    def run_until_killed(self, program):
        """Call the module-level function `program(stage)` in a new process, which must end by SIGKILL."""
        code = "import pickle, sys; program, stage = pickle.load(sys.stdin.buffer); program(stage)"
        call = pickle.dumps((program, Stage(self.target, self.folder)))
        process = subprocess.run([sys.executable, "-c", code], input=call, check=False)
        expect("exit code of the first worker", process.returncode, -signal.SIGKILL)

    def send(self, *texts, to=None, properties=None, **headers):
        """Send each text with itself as its `uuid`, by default to the source."""
        for text in texts:
            self.connection.send(to or self.source, text, properties={"uuid": text, **(properties or {})}, **headers)

    def receive(self, queue, count):
        """Wait for `count` messages and return them."""
        messages = []
        with self.connection.create_session() as session:
            consumer = session.create_consumer(queue)
            while len(messages) < count and (message := consumer.receive(TIMEOUT)) is not None:
                messages.append(message)
        expect(f"number of messages on {queue}", len(messages), count)
        return messages

    def texts(self, queue, count):
        return [message.text for message in self.receive(queue, count)]

    def drain(self, queue):
        """Remove and return all messages of a queue. A marker shows where they end, which saves waiting for a timeout."""
        marker, messages = uuid.uuid4().hex, []
        with self.connection.create_session() as session:
            consumer = session.create_consumer(queue)  # first, so that nothing is sent to a queue that cannot be read
            self.send(marker, to=queue)
            while (message := consumer.receive(TIMEOUT)) is not None:
                if message.properties.get("uuid") == marker:
                    return messages
                messages.append(message)
        raise AssertionError(f"a message that was sent to {queue} did not arrive; check that the queue has no other consumer")

    def history(self):
        return open_history(self.history_url, namespace=NAMESPACE)

    def parked(self):
        """Return the sorted ids of the parked messages."""
        with self.history() as history:
            return sorted(parked.id for parked in history.scan_parked(TRIGGER))

    def cli(self, *arguments):
        """Run a `jmsclient` command on the target, and return its output. It runs in this process, to save starting Java."""
        output = io.TextIOWrapper(io.BytesIO(), write_through=True)
        with redirect_stdout(output), redirect_stderr(output):
            code = command_line.main([*arguments, "--url", self.url], standalone_mode=False)
        text = output.buffer.getvalue().decode()
        assert not code, f"{' '.join(arguments)} failed: {''.join(text.splitlines()[-1:])}"
        return text
