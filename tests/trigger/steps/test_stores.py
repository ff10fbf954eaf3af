"""Recorded steps work on every durable history, and take little space."""

import sqlite3
from uuid import uuid4

import pytest
import redis

from jmsclient import ConfigurationError, Delivery
from jmsclient.history import HistoryTransaction, SqlHistory, open_history
from jmsclient.history.step_decisions import is_trusted
from tests.support.brokers.launching import free_port
from tests.support.history import KINDS, create_history
from tests.support.lookups import LookedUpPayments
from tests.support.payments import Payments
from tests.support.servers.redis import RedisServer, retry_until
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-87")


def pay_through_a_doubt_and_a_dead_letter(payments):
    payments.script = [TimeoutError("no answer")]
    payments.send()
    with payments.worker(payments.handler("async", ValueError())):
        assert payments.parked() == {"17": "step"}
        payments.decide(done=True, result="é\0")
        payments.requeue()
        assert payments.letters() == ["é\0"]
    assert payments.calls == ["17"]
    assert payments.history.statistics() == {"completed": 1, "steps": 1}
    assert payments.history.size().ids == 1


@pytest.mark.parametrize("kind", KINDS[1:])
def test_step_is_decided_and_skipped(broker, request, tmp_path, kind):
    with create_history(kind, request, tmp_path) as history:
        if kind == "fakeredis":
            history._may_forget = True
        pay_through_a_doubt_and_a_dead_letter(Payments(broker, history))


@pytest.mark.parametrize("kind", KINDS[1:])
def test_lookup_waits_by_the_stores_clock(broker, request, tmp_path, kind):
    with create_history(kind, request, tmp_path) as history:
        if kind == "fakeredis":
            history._may_forget = True
        history.trust()
        payments = LookedUpPayments(broker, history)
        payments.script = [TimeoutError()]
        payments.send()
        with payments.worker(payments.handler(after=0.1)):
            payments.parked()
            assert not payments.rerun()
            wait_until(lambda: payments.due_in() == 0)
            assert payments.rerun()
        assert (payments.calls, len(payments.questions)) == (["17", "17"], 2)
        assert (is_trusted(history, "pay"), history.statistics()) == (True, {"completed": 1, "steps": 1})


@pytest.mark.real
def test_step_is_decided_and_skipped_on_a_cluster(broker, tmp_path):
    options = ("--cluster-enabled", "yes", "--cluster-port", str(free_port()), "--cluster-announce-ip", "127.0.0.1")
    server = RedisServer(tmp_path, *options)
    try:
        server.execute("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        retry_until(lambda: b"cluster_state:ok" in server.execute("CLUSTER", "INFO"))
        with open_history(f"redis+cluster://127.0.0.1:{server.port}?may_forget=yes", namespace="shop") as history:
            pay_through_a_doubt_and_a_dead_letter(Payments(broker, history))
    finally:
        server.stop()


@pytest.mark.real
def test_record_of_a_finished_message_is_small_in_redis(broker, redis_url):
    key = str(uuid4())
    with open_history(redis_url, namespace=uuid4().hex) as history, redis.Redis.from_url(redis_url) as client:
        payments = Payments(broker, history)
        payments.script = [lambda: None]
        payments.send(key)
        with payments.worker(payments.handler()):
            payments.letters()
            [record] = client.keys(f"*:steps:{key}")
            wait_until(lambda: client.ttl(record) <= 86400)
        assert client.memory_usage(record) + 48 <= 500  # the expiry and the slots of the key take the 48 bytes


def in_transaction(payments, errors):
    def pay(claim: str, delivery: Delivery, transaction: HistoryTransaction):
        reference = delivery.once("pay", payments.transfer, claim)
        if errors:
            raise errors.pop()
        delivery.send("letters", reference)

    return pay


@pytest.mark.real
@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_step_does_not_roll_back_with_the_handlers_transaction(broker, request, tmp_path, kind):
    with create_history(kind, request, tmp_path) as history:
        payments = Payments(broker, history)
        payments.send()
        with payments.worker(in_transaction(payments, [ValueError()])):
            payments.requeue()
            assert payments.letters() == ["paid 17"]
    assert payments.calls == ["17"]


def test_step_is_refused_in_a_transaction_on_sqlite(broker, tmp_path):
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db"), namespace="shop") as history:
        payments = Payments(broker, history)
        payments.send()
        with payments.worker(in_transaction(payments, [])):
            assert payments.wait_for("errors")[0].properties["JMS_jmsclient_error_type"].endswith(ConfigurationError.__name__)
    assert payments.calls == []
