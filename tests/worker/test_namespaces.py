"""Two services that share a history do not skip each other's messages silently."""

import json
import logging
import sqlite3
from contextlib import ExitStack, nullcontext
from functools import partial
from uuid import uuid4

import pytest
from click.testing import CliRunner

import jmsclient
from jmsclient import ConfigurationError, Queue, Worker, WorkerOptions
from jmsclient.cli import config
from jmsclient.errors import HistorySetupError
from jmsclient.history import SqlHistory, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.outbox import Outbox
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.worker import namespaces
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-33")
TOPIC = "topic:///orders"


class CustomHistory(MemoryHistory):
    """A store that sets its namespace itself."""

    def __init__(self, namespace="default"):
        super().__init__()
        del self.explicit_namespace
        self.namespace = namespace


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def broker(stack):
    url = f"embedded:{uuid4().hex}?private=yes"
    return url, stack.enter_context(jmsclient.connect(url))


@pytest.fixture
def connect(tmp_path):
    return partial(sqlite3.connect, tmp_path / "shop.db")


@pytest.fixture
def history(stack, connect):
    return lambda **namespace: stack.enter_context(SqlHistory(connect, **namespace))


@pytest.fixture
def service(broker):
    def service(name, history, /, destination=TOPIC, *, outbox=None, options=None, **settings):
        worker = Worker(broker[0], name=name, history=history, outbox=outbox, options=options)
        worker.trigger(destination, **{"subscription": None, **settings})(lambda: None)
        return worker

    return service


def texts(events, name):
    return [event.text for event in events if event.name == name]


@pytest.fixture(params=["sql", "sqlite", "url", "outbox", "memory", "custom", pytest.param("redis", marks=pytest.mark.real)])
def open_shared(request, stack, tmp_path, connect):
    """A function that opens one store without a namespace."""
    memory, custom = MemoryHistory(), CustomHistory()
    opener = {
        "sql": lambda: SqlHistory(connect),
        "sqlite": lambda: SqliteHistory(tmp_path / "history.db"),
        "url": lambda: open_history(f"sqlite:{tmp_path / 'history.db'}"),
        "outbox": lambda: Outbox(connect).history,
        "memory": lambda: memory,
        "custom": lambda: custom,
        "redis": lambda: open_history(request.getfixturevalue("redis_url")),
    }[request.param]
    return lambda: stack.enter_context(opener())


@pytest.mark.slow_except(2)
def test_second_service_on_a_topic_is_refused_until_the_first_stops(service, open_shared, events):
    trigger = uuid4().hex
    shipping = service("shipping", open_shared(), name=trigger)
    with service("billing", open_shared(), name=trigger):
        (warning,) = texts(events, "namespace_differs")
        assert "Pass namespace='billing' to the history. Existing rows" in warning
        with pytest.raises(ConfigurationError, match=r"service 'billing'.*Pass namespace='shipping'.*stay in 'default'"):
            shipping.start()
        with service("billing", open_shared(), name=trigger):
            pass
    with shipping:
        assert shipping.triggers[trigger].declaration.history.namespace == "default"
    assert texts(events, "started")[-1].endswith("in namespace 'default'")


@pytest.mark.parametrize("billing", ["billing", "default"])
def test_remedy_gives_each_service_every_message(service, history, broker, events, billing):
    first, second = service("billing", history(namespace=billing)), service("shipping", history(namespace="shipping"))
    with first, second:
        broker[1].send(TOPIC, "tea", properties={"uuid": "1"})
        wait_until(lambda: [worker.triggers[TOPIC].counters["completed"] for worker in (first, second)] == [1, 1])
    assert texts(events, "namespace_differs") == []


def test_explicit_namespace_is_never_refused_but_is_protected(service, history):
    billing, audit = (service(name, history(namespace="default")) for name in ("billing", "audit"))
    with billing, audit, pytest.raises(ConfigurationError, match="namespace='shipping'"):
        service("shipping", history()).start()


def test_worker_without_a_name_is_another_service(service, stack, tmp_path):
    url = f"sqlite:{tmp_path / 'history.db'}"
    with service("billing", stack.enter_context(open_history(url)), options=WorkerOptions(heartbeat_interval=None)):
        with pytest.raises(ConfigurationError, match=r"Set Worker\(name=…\)"):
            service(None, url).start()
        with service("shipping", url) as shipping:
            assert shipping.running


@pytest.mark.parametrize(
    ("name", "namespace", "settings", "warnings"),
    [
        (None, None, {}, 1),
        (None, None, {"destination": "orders"}, 0),
        (None, None, {"subscription": "shared"}, 0),
        (None, "default", {}, 0),
        ("billing", None, {}, 0),
    ],
)
@pytest.mark.slow_except(2)
def test_second_worker_without_a_name_is_warned(service, history, events, name, namespace, settings, warnings):
    with service(name, history(namespace=namespace), **settings), service(name, history(namespace=namespace), **settings):
        assert ["Set Worker(name=…)" in text for text in texts(events, "namespace_unnamed")] == [True] * warnings


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"destination": "orders", "name": "handle"}, {"destination": "parcels", "name": "handle"}),
        ({"destination": "orders"}, {"destination": "orders"}),
        ({"name": "handle"}, {"destination": "topic:///parcels", "name": "handle"}),
        ({"name": "bill"}, {"name": "ship"}),
        ({"selector": "kind = 'a'"}, {"selector": "kind = 'b'"}),
        ({"subscription": "shared"}, {"subscription": "shared"}),
    ],
)
@pytest.mark.slow_except(2)
def test_services_that_skip_nothing_are_only_warned(service, history, events, first, second):
    with service("billing", history(), **first), service("shipping", history(), **second):
        assert len(texts(events, "namespace_differs")) == 2


@pytest.mark.parametrize(
    ("stream", "trigger", "subscription", "is_refused"),
    [
        ("events", "bill", None, True),
        ("events", "bill", "shipping", True),
        ("events", "ship", "main", True),
        ("events", "ship", "shipping", False),
        ("parcels", "bill", "main", False),
    ],
)
def test_stream_is_refused_for_a_shared_trigger_or_position(history, stack, stream, trigger, subscription, is_refused):
    def guard(worker, stream, offset, **settings):
        declaration = Declaration(destination=Queue(stream, offset=offset), function=lambda: None, history=history(), **settings)
        guard = namespaces.NamespaceGuard(worker, [declaration], None)
        stack.callback(guard.stop)
        return guard

    guard("billing", "events", "first", name="bill", subscription="main").start()
    with pytest.raises(ConfigurationError, match="also consumes events") if is_refused else nullcontext():
        guard("shipping", stream, "next", name=trigger, subscription=subscription).start()


def test_subscription_of_a_stopped_service_names_the_namespace_remedy(service, history):
    with service("billing", history(), subscription="billing"):
        pass
    with pytest.raises(ConfigurationError, match="Pass namespace='shipping'"):
        service("shipping", history(), subscription="shipping").start()


def test_dead_or_damaged_announcement_refuses_nobody(service, history, monkeypatch):
    with service("billing", history()):
        history().notices.post(namespaces.CONSUMERS, "damaged", "[", 60)
        monkeypatch.setattr(namespaces, "is_dead", lambda _: True)
        with service("shipping", history()) as shipping:
            assert shipping.running


def test_collision_that_the_start_missed_is_logged(service, history, events, monkeypatch):
    def unavailable(*_):
        raise HistorySetupError("no table for notices")

    monkeypatch.setattr(namespaces, "REFRESH_INTERVAL", 0.05)
    late = history()
    with service("billing", history()), monkeypatch.context() as outage:
        outage.setattr(late.notices, "read", unavailable)
        outage.setattr(late.notices, "post", unavailable)
        with service("shipping", late):
            outage.undo()
            wait_until(lambda: len(texts(events, "namespace_shared")) == 2)
            with service("billing", history()) as replica:
                assert replica.running
    assert {event.level for event in events if event.name == "namespace_shared"} == {logging.ERROR}


@pytest.mark.parametrize(("namespace", "warnings"), [(None, 1), ("default", 0), ("shop", 0)])
def test_outbox_without_a_namespace_is_warned_about(service, connect, events, namespace, warnings):
    with Outbox(connect, namespace=namespace) as outbox, service("billing", None, "orders", outbox=outbox):
        assert outbox.namespace == (namespace or "default")
    assert ["namespace='billing' to the Outbox" in text for text in texts(events, "namespace_differs")] == [True] * warnings


def test_outbox_in_the_history_adds_no_second_warning(service, history, events):
    shared = history()
    with service("billing", shared, "orders", outbox=Outbox(shared)):
        assert len(texts(events, "namespace_differs")) == 1


def test_config_shows_the_namespaces_in_use(service, history, connect, stack, monkeypatch):
    worker = service("billing", history(), "orders", outbox=stack.enter_context(Outbox(connect, namespace="shop")))
    worker.trigger("parcels", name="ship", history="memory:")(lambda: None)
    monkeypatch.setattr(config, "load_worker", lambda *_: worker)
    rows = map(json.loads, CliRunner().invoke(config.config, ["app:worker", "--format", "json"]).stdout.splitlines())
    assert {(row["setting"], row["trigger"], row["value"]) for row in rows if "namespace" in row["setting"]} == {
        ("namespace", None, "default"),
        ("namespace", "ship", "billing"),
        ("outbox.namespace", None, "shop"),
    }
