"""Tests Django on PostgreSQL connections that a firewall drops silently.

`test_django.py` runs these tests in a separate pytest process.
"""

import os
import threading

import pytest
from django.db import connection
from shop.models import Order

from jmsclient import HistoryUnavailableError, Status
from jmsclient.contrib.django import DjangoHistory, DjangoWorker, connections
from jmsclient.testing import ScriptedBackend
from tests.support.servers.firewall import Firewall
from tests.support.waiting import wait_until

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def firewall():
    with Firewall(f"postgresql://{os.environ['PGHOST']}:{os.environ['PGPORT']}") as firewall, pytest.MonkeyPatch.context() as patch:
        patch.setitem(connection.settings_dict, "PORT", firewall.port)
        connection.close()
        yield firewall
        connection.close()


@pytest.fixture
def history(firewall):
    with DjangoHistory(operation_timeout=1) as history:
        yield history


def test_health_check_before_handler_times_out(jms, firewall, monkeypatch):
    monkeypatch.setattr(connections, "PING_TIMEOUT", 1.0)
    monkeypatch.setitem(connection.settings_dict, "CONN_HEALTH_CHECKS", True)
    worker = DjangoWorker(discover=False)

    @worker.trigger("in")
    def handle(cents: str):
        Order.objects.create(cents=cents)
        firewall.drop_at = b"SELECT 1\0" if cents == "1" else None

    jms.run(worker)
    jms.send("in", "1")
    jms.send("in", "2")
    assert (jms.dead_letters, Order.objects.count()) == ([], 2)


def test_resolver_gets_a_working_connection(firewall, settings, monkeypatch):
    monkeypatch.setattr(connections, "PING_TIMEOUT", 1.0)
    counts = []

    def resolve(request):
        counts.append(Order.objects.count())
        firewall.drop_connections()
        return Status.DUPLICATE

    with ScriptedBackend() as backend:
        settings.JMSCLIENT = {"URL": backend.url, "HISTORY": None, "RELAY": False}
        worker = DjangoWorker(discover=False)
        worker.trigger("in", resolver=resolve)(lambda: None)
        with worker:
            backend.deliver("in", ["1", "2"], delivery_count=2)
            wait_until(lambda: len(backend.settlements) == 2)
    assert counts == [0, 0]


def test_connection_of_finished_thread_is_closed(monkeypatch):
    monkeypatch.setattr(connections, "SWEEP_INTERVAL", 0.5)
    opened = []
    thread = threading.Thread(target=lambda: opened.append(connection.cursor().connection))
    with connections.ConnectionMiddleware().around_run():
        thread.start()
        thread.join(30)
        wait_until(lambda: opened[0].closed)


def test_transaction_honours_conn_max_age_without_a_django_worker(history, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
    with history.transaction(None):
        Order.objects.create(cents=1)
    assert connection.connection is None


def test_dropped_connection_is_replaced_before_transaction(history, firewall):
    with history.transaction(None):
        Order.objects.create(cents=1)
    firewall.drop_connections()
    with history.transaction(None):
        Order.objects.create(cents=2)
    assert Order.objects.count() == 2


@pytest.mark.parametrize("statement", [b"shop_order", b"COMMIT\0"])
def test_unanswered_statement_raises_history_unavailable(history, firewall, statement):
    def handle():
        with history.transaction(None):
            firewall.drop_at = statement
            Order.objects.create(cents=1)

    with pytest.raises(HistoryUnavailableError):
        handle()
    assert Order.objects.count() == 0
