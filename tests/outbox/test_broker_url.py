"""Tests that a durable outbox is relayed only if a broker URL is configured explicitly."""

import pytest

from jmsclient import ConfigurationError, Worker, connect


@pytest.fixture(autouse=True)
def _no_url(monkeypatch):
    monkeypatch.delenv("JMSCLIENT_URL", raising=False)


def test_application_messages_are_not_relayed_without_broker_url(outbox, database):
    with database:
        outbox.send("orders", "tea", connection=database)
    worker = Worker(outbox=outbox)
    worker.trigger("idle", name="idle")(lambda: None)
    with pytest.raises(ConfigurationError, match="JMSCLIENT_URL"):
        worker.start()
    with connect() as fallback, pytest.raises(ConfigurationError, match="JMSCLIENT_URL"):
        outbox.relay(fallback)
    assert [backlog.waiting for backlog in outbox.backlog()] == [1]


def test_trigger_needs_a_url_only_if_its_history_is_durable(database_url):
    durable, volatile = Worker(history=database_url), Worker(history="memory:")
    for worker in (durable, volatile):
        worker.trigger("orders", name="book", outbox=True)(lambda: None)
    with pytest.raises(ConfigurationError, match="JMSCLIENT_URL"):
        durable.start()
    with volatile:
        assert list(volatile.relays) == ["book"]
