"""The pytest plugin of the cases. JVM_URL is that of a user who may create no queue, on a broker of `brokers/refusing.py`."""

import logging
import os
import uuid

import pytest

from jmsclient import JmsClientError, Worker, connect
from jmsclient.history import open_history
from tests.support.brokers.refusing import command_broker
from tests.support.waiting import TIMEOUT

URL = os.environ["JVM_URL"]


class RefusingShop:
    """A refusing broker, with new queues and a new history for one test."""

    url = URL

    def __init__(self, admin, history, caplog):
        self.admin, self.history, self._caplog = admin, history, caplog
        self.orders, self.invoices, self.failed = (self.queue(name) for name in ("orders", "invoices", "failed"))

    def command(self, command, queue):
        return command_broker(int(os.environ["CONTROL_PORT"]), command, queue)

    def queue(self, prefix):
        self.command("create", name := f"{prefix}{uuid.uuid4().hex}")
        return name

    def count(self, queue):
        return self.command("count", queue)

    def fill(self, queue):
        """Send to a queue with a limit until it refuses a message."""
        with connect(URL) as connection, pytest.raises(JmsClientError):  # noqa: PT012
            for _ in range(50):
                connection.send(queue, "x" * 25_000)

    def order(self, *orders):
        for order in orders:
            self.admin.send(self.orders, order, properties={"uuid": order})

    def take(self, queue):
        """Receive the texts of all messages that the broker counts in a queue."""
        with self.admin.create_session() as session:
            count, consumer = self.count(queue), session.create_consumer(queue)
            return [consumer.receive(TIMEOUT).text for _ in range(count)]

    def worker(self, handler, url=URL, **settings):
        worker = Worker(url, history=self.history, grace=1)
        worker.trigger(self.orders, **{"error_destination": self.failed, **settings})(handler)
        return worker

    def parked(self):
        """Count the parked messages, including those whose sends are left to the next worker."""
        return len(self.history.in_doubt()) + len(self.history.decided())

    def fallback_dead_letters(self):
        """Count the messages in the broker's own error queue, which gets those that the `error_destination` refuses for good."""
        return self.count("DLQ") + self.count("ActiveMQ.DLQ")

    def outbox_rows(self):
        return sum(rows.waiting + rows.refused + rows.held for rows in self.history.outbox.backlog(f"queue:///{self.orders}"))

    def events(self, level=logging.WARNING):
        return [record.event for record in self._caplog.records if record.levelno >= level and hasattr(record, "event")]


@pytest.fixture(scope="session")
def admin():
    connect(URL, request_timeout=90).close()  # Java can start slowly
    with connect(os.environ["ADMIN_URL"]) as connection:
        yield connection


@pytest.fixture
def shop(admin, tmp_path, caplog):
    caplog.set_level(logging.INFO, "jmsclient")
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        yield RefusingShop(admin, history, caplog)
