"""The log names read-ahead settings that have no effect, and messages that end with the embedded broker."""

import time
from logging import DEBUG, INFO, WARNING

import pytest

from jmsclient import AcknowledgeMode, Worker, connect
from jmsclient_embedded.registry import open_broker
from tests.support.embedded.shutdown import close_broker
from tests.support.recorded import named
from tests.support.waiting import wait_until


def show(price: str):
    pass


@pytest.mark.parametrize(
    ("source", "mode", "prefetch", "levels"),
    [
        ("prices?RAALD=YES", "CLIENT", None, [WARNING]),
        ("prices?RAALD=YES", "AUTO", 0, [WARNING]),
        ("prices?RACP=DELIVER_CURRENT", "AUTO", None, [INFO]),
        ("shared", "CLIENT", None, [INFO]),
        ("sized", "AUTO", None, [INFO]),
        ("prices?RAALD=YES", "AUTO", None, []),
        ("prices", "CLIENT", None, []),
    ],
)
def test_consumer_reports_an_ignored_setting_once(backend, events, monkeypatch, source, mode, prefetch, levels):
    monkeypatch.setenv("JMSCLIENT_DESTINATIONS__SHARED__READAHEADALLOWED", "YES")
    monkeypatch.setenv("JMSCLIENT_DESTINATIONS__SIZED__READ_AHEAD_MESSAGES", "50")
    with connect(backend.url) as connection:
        for _ in range(2):
            connection.create_session(AcknowledgeMode[mode]).create_consumer(source, prefetch=prefetch)
    assert [event.level for event in named(events, "read_ahead_ignored")] == levels


def test_join_reports_each_destination(backend, events, tmp_path):
    worker = Worker(backend.url, history=f"sqlite:{tmp_path}/history.db")
    worker.join(["a", "b?RAALD=YES", "c?RACP=DELIVER_CURRENT"], "or", "key", name="t")(show)
    with worker:
        assert [event.level for event in named(events, "read_ahead")] == [DEBUG, WARNING, INFO]


@pytest.mark.parametrize(("table", "count"), [("prices", 0), ("p*", 0), ("price", 1), ("PRICES", 1)])
def test_worker_reports_a_table_that_matches_no_trigger(backend, tmp_path, monkeypatch, caplog, table, count):
    (file := tmp_path / "jmsclient.toml").write_text(f'[destinations."{table}"]\nreadAheadAllowed = "YES"\nread_ahead_messages = 5')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
    worker = Worker(backend.url, history=None)
    worker.trigger("prices")(show)
    with caplog.at_level(INFO, "jmsclient"), worker:
        assert caplog.text.count("affects no trigger") == count


def test_embedded_broker_names_the_non_persistent_messages_that_end_with_it(tmp_path, events):
    with connect(f"embedded:?store={tmp_path}/shop.db") as connection:
        session = connection.create_session()
        session.create_producer("prices", persistent=False).send_many(["1"] * 150)
        session.create_producer("rates", persistent=False, delivery_delay=600).send("1")
        session.create_producer("orders").send("1")
        assert session.create_consumer("prices").receive(30)
    counts = {event.fields["destination"]: event.fields["count"] for event in named(events, "messages_ended")}
    assert counts == {"queue:///prices": 149, "queue:///rates": 1}


@pytest.mark.parametrize("delivery_delay", [0, 600])
def test_embedded_broker_does_not_count_expired_messages_as_ended(tmp_path, events, delivery_delay):
    with connect(f"embedded:?store={tmp_path}/shop.db") as connection:
        producer = connection.create_session().create_producer("prices", persistent=False, delivery_delay=delivery_delay)
        for time_to_live in (900, 0.02):
            producer.send("1", time_to_live=time_to_live)
        expired_at = time.time() + 0.03
        wait_until(lambda: time.time() > expired_at)
    assert [event.fields["count"] for event in named(events, "messages_ended")] == [1]


def test_trigger_with_several_lanes_reports_an_ignored_setting_once(backend, events):
    worker = Worker(backend.url, history=None)
    worker.trigger("prices?RAALD=YES", transacted=True, concurrency=3)(show)
    with worker:
        assert [event.level for event in named(events, "read_ahead")] == [WARNING]


def test_embedded_broker_does_not_advise_persistence_for_a_temporary_queue(tmp_path, events):
    broker = open_broker("shop", {"store": f"{tmp_path}/shop.db"})
    with connect(f"embedded:shop?store={tmp_path}/shop.db") as connection:
        session = connection.create_session()
        for destination in ("prices", session.create_temporary_queue()):
            session.create_producer(destination, persistent=False).send("1")
        close_broker(broker)
    assert [event.fields["destination"] for event in named(events, "messages_ended")] == ["queue:///prices"]


@pytest.mark.parametrize(
    ("settings", "reason"),
    [({"history": "memory:"}, "this trigger has a history"), ({"transacted": True}, "the session is transacted")],
)
def test_warning_opens_with_its_reason(backend, events, settings, reason):
    worker = Worker(backend.url, history=None)
    worker.trigger("prices?RAALD=YES", **settings)(show)
    with worker:
        assert named(events, "read_ahead")[0].text.startswith(f"trigger 'prices': Read ahead is off, because {reason}")
