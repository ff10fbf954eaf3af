"""A copy keeps its properties, although its destination omits the MQRFH2 header of other messages."""

from types import SimpleNamespace

import jpype
import pytest

from jmsclient import Delivery, InDoubtError, Worker, connect
from jmsclient.cli.main import main
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

JNDI_URL = f"{URL}&jndi.java.naming.factory.initial=Imitated"
ENTRIES = {"orders": "queue:///ORDERS?targetClient=1", "failed": "queue:///FAILED?targetClient=1"}
FLAGS = ["targetClient=1", "vendor.TARGETCLIENT=1", "messageBody=1", "vendor.messageBodyStyle=1"]


@pytest.fixture(autouse=True)
def _naming(manager, monkeypatch):
    def lookup(name):
        return jpype.JClass("com.ibm.mq.jms.MQQueue")(ENTRIES[name]) if name in ENTRIES else manager()

    monkeypatch.setattr("jmsclient_jvm.context.open_naming", lambda _: SimpleNamespace(lookup=lookup, close=lambda: None))


class Shop:
    """A worker whose first call fails, and the commands for its history."""

    def __init__(self, folder, source="ORDERS", error=ValueError, **settings):
        self.history, self.runs = f"sqlite:{folder / 'history.db'}", []
        self.worker = Worker(JNDI_URL, history=self.history)

        @self.worker.trigger(source, id_from="body.id", **settings)
        def book(order: dict):
            self.runs.append(order)
            if len(self.runs) == 1:
                raise error("a bug")

        with connect(JNDI_URL) as connection:
            connection.send(source, {"id": 17})

    def command(self, *words):
        return main([*words, "--all", "--yes", "--url", JNDI_URL, "--history", self.history])


@pytest.mark.parametrize(
    ("source", "errors", "options"),
    [
        ("orders?jndi=true", "FAILED", []),
        ("ORDERS", "failed?jndi=true", []),
        ("ORDERS", "FAILED?targetClient=1", []),
        ("ORDERS", "FAILED", ["--to", "ORDERS?targetClient=1"]),
    ],
)
def test_requeued_dead_letter_runs_again(manager, tmp_path, source, errors, options):
    shop = Shop(tmp_path, source, error_destination=errors)
    with shop.worker:
        wait_until(lambda: manager.depth("FAILED"))
        assert shop.command("dead-letters", "retry", *options) == 0
        wait_until(lambda: len(shop.runs) == 2)


@pytest.mark.parametrize("flag", FLAGS)
def test_dead_letter_has_its_reason(session, tmp_path, flag):
    with Shop(tmp_path, error_destination=f"FAILED?{flag}").worker:
        assert session.create_consumer("FAILED").receive(30).properties["JMS_jmsclient_error_type"] == "ValueError"


def test_requeued_parked_message_has_its_run(manager, session, tmp_path):
    shop = Shop(tmp_path, "orders?jndi=true", InDoubtError)
    with shop.worker:
        wait_until(lambda: shop.runs)
    assert shop.command("in-doubt", "decide", "--requeue") == 0
    assert "JMS_jmsclient_failed_run" in session.create_consumer("ORDERS").receive(30).properties


def test_dead_letter_for_a_topic_has_its_reason(session, tmp_path):
    subscriber = session.create_consumer("topic:///failures")
    with Shop(tmp_path, error_destination="topic:///failures?targetClient=1").worker:
        assert subscriber.receive(30).properties["JMS_jmsclient_error_type"] == "ValueError"


def test_dead_letter_that_is_retried_to_a_topic_has_its_run(manager, session, tmp_path):
    subscriber, shop = session.create_consumer("topic:///orders"), Shop(tmp_path)
    with shop.worker:
        wait_until(lambda: manager.depth("DLQ"))
    shop.command("dead-letters", "retry", "--to", "topic:///orders?targetClient=1")
    assert "JMS_jmsclient_failed_run" in subscriber.receive(30).properties


def test_saved_message_keeps_its_properties(connection, session, tmp_path, capsys):
    connection.send("SAVED", "tea", properties={"uuid": "17"})
    assert main(["browse", "SAVED", "--format", "json", "--url", URL]) == 0
    (file := tmp_path / "saved.jsonl").write_text(capsys.readouterr().out)
    assert main(["send", "orders?jndi=true", "--saved", str(file), "--url", JNDI_URL]) == 0
    assert session.create_consumer("ORDERS").receive(30).properties["uuid"] == "17"


def test_other_messages_of_a_worker_still_have_no_header(manager, tmp_path):
    worker = Worker(JNDI_URL, history=f"sqlite:{tmp_path / 'history.db'}")

    @worker.trigger("ORDERS", outbox=True, error_destination="failed?jndi=true")
    def book(order: str, delivery: Delivery):
        delivery.send("failed?jndi=true", str(int(order)))

    with worker:
        put("ORDERS", "no number")
        assert bytes(wait_until(lambda: manager.get("FAILED")).data()).startswith(b"RFH ")
        put("ORDERS", "17")
        assert bytes(wait_until(lambda: manager.get("FAILED")).data()) == b"17"
