"""The recipe in docs/howto/latest-value.md works on an Artemis with its makers' settings."""

from __future__ import annotations

import runpy
import threading

import pytest

from jmsclient import AcknowledgeMode, connect
from tests.support.brokers.fixtures import started
from tests.support.brokers.shipped import ShippedArtemis
from tests.support.cli import jmsclient  # noqa: F401
from tests.support.docs import ROOT, block_of, blocks
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]
PAGE = "docs/howto/latest-value.md"


class LastValueArtemis(ShippedArtemis):
    def prepare(self) -> None:
        super().prepare()
        (address,) = [block.text for block in blocks(ROOT / PAGE) if block.language == "xml"]
        self.edit_settings({"</addresses>": f"{address}</addresses>"})


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    yield from started(LastValueArtemis, tmp_path_factory)


class Feed:
    """The page's program. Its handler records the positions, and waits while `may_run` is clear."""

    def __init__(self, file, connection):
        self.connection = connection
        self.shown = []
        self.may_run = threading.Event()
        self.may_run.set()
        program = runpy.run_path(str(file), {"print": self._show})
        self.worker, self._report = program["worker"], program["report"]

    def report(self, train, km):
        self._report(self.connection, train, km)

    def _show(self, train, km, flush):
        self.shown.append((train, km))
        assert self.may_run.wait(TIMEOUT)

    def finish(self):
        """Return the positions that the worker shows before one that is sent now."""
        self.report("last", 0)
        wait_until(lambda: ("last", 0) in self.shown)
        return self.shown[:-1]


@pytest.fixture
def feed(broker, tmp_path, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_URL", broker.url)
    file = tmp_path / "positions.py"
    file.write_text(block_of(PAGE, file.name), encoding="utf-8")
    with connect(broker.url) as connection:
        yield Feed(file, connection)


def test_new_worker_handles_only_the_latest_position_of_each_train(feed):
    for km in range(100):
        for train in "ABC":
            feed.report(train, km)
    with feed.worker:
        assert feed.finish() == [("A", 99), ("B", 99), ("C", 99)]


def test_slow_handler_skips_old_positions(feed):
    feed.may_run.clear()
    with feed.worker:
        feed.report("A", 0)
        wait_until(lambda: feed.shown)
        for km in range(1, 50):
            feed.report("A", km)
        feed.may_run.set()
        assert feed.finish() == [("A", 0), ("A", 49)]


def test_position_runs_again_after_a_crash(feed, jmsclient, broker):  # noqa: F811
    feed.report("A", 1)
    jmsclient.write("crashing.py", block_of(PAGE, "positions.py") + "    __import__('os')._exit(9)\n")
    assert jmsclient("run", "crashing:worker", JMSCLIENT_URL=broker.url).returncode == 9
    with feed.worker:
        wait_until(lambda: feed.shown)
        assert feed.finish() == [("A", 1)]


def test_artemis_deletes_a_position_that_a_closing_consumer_returns(feed, broker):
    feed.report("A", 1)
    with connect(broker.url) as other:
        assert other.create_session(AcknowledgeMode.CLIENT).create_consumer("positions", prefetch=1).receive(TIMEOUT)
    with feed.worker:
        assert feed.finish() == []


def test_messages_without_the_key_property_are_not_replaced(feed):
    for km in range(3):
        feed.connection.send("positions", {"train": "A", "km": km})
    with feed.worker:
        assert feed.finish() == [("A", 0), ("A", 1), ("A", 2)]


def test_requeued_dead_letter_replaces_a_newer_position(feed, broker, jmsclient):  # noqa: F811
    with feed.worker:
        feed.connection.send("positions", {"train": "A"}, properties={"train": "A"})
        feed.finish()
    feed.report("A", 2)
    assert jmsclient("dead-letters", "retry", "--all", "--namespace", "map", "--yes", JMSCLIENT_URL=broker.url).returncode == 0
    with connect(broker.url) as connection:
        consumer = connection.create_session().create_consumer("positions")
        assert consumer.receive(TIMEOUT).body == {"train": "A"}
        assert consumer.receive(0) is None
