"""Tests the relay and the `outbox` commands with refused messages, outages and competing relays."""

import json
import shlex
import subprocess
import sys
import time
from types import SimpleNamespace
from uuid import uuid4

import pytest

from jmsclient import HistoryUnavailableError, Queue, SendError, connect
from jmsclient.cli.main import main
from jmsclient.history.outbox import OutboxQueue
from jmsclient.operations.refused_messages import Refusal
from jmsclient.outbox import Outbox, relay
from jmsclient.outbox.application import using_clock
from jmsclient.outbox.records import from_record, new_content, to_record
from jmsclient_embedded.local.sender import EmbeddedSender
from tests.support.waiting import wait_until

BROKERS = [pytest.param(name, marks=pytest.mark.real) for name in ("rabbitmq42_url", "artemis_url")]


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    monkeypatch.setattr(relay, "RETRY_INTERVAL", 0.01)
    monkeypatch.setattr(relay, "POLL_INTERVAL", 0.01)


@pytest.fixture
def url(request, url):
    return request.getfixturevalue(request.param) if getattr(request, "param", None) else url


@pytest.fixture
def store(outbox, database):
    def store(*bodies, queue="orders", keyed=True, **options):
        """Commit messages whose key is their first character."""
        with database:
            return [outbox.send(queue, body, connection=database, key=body[0] if keyed else None, **options) for body in bodies]

    return store


@pytest.mark.parametrize("url", [None, *BROKERS], indirect=True)
def test_competing_relays_send_each_message_once_in_key_order(outbox, store, broker, receive):
    queue, bodies = uuid4().hex, [f"{n % 10}-{n:03}" for n in range(200)]
    with outbox.relay(broker), outbox.relay(broker), outbox.relay(broker):
        for start in range(0, 200, 20):
            store(*bodies[start : start + 20], queue=queue)
        received = [message.body for message in receive(queue, 200)]
    assert sorted(received, key=lambda body: body[0]) == sorted(bodies)


@pytest.mark.real
@pytest.mark.parametrize("url", BROKERS[:1], indirect=True)
def test_key_order_is_kept_across_exchange_routing_keys(outbox, store, broker, receive):
    queue = uuid4().hex
    broker.create_session().create_consumer(Queue(queue, bindings=[f"amq.topic/{queue}.#"])).close()
    for bodies, event in ((["a1", "b1"], "placed"), (["a2"], "paid é"), (["b2", "a3"], "billed")):
        store(*bodies, queue=f"/exchanges/amq.topic/{queue}.{event}")
    store("c1", queue="/exchanges/amq.topic/unbound." + queue)
    store("c2", queue=f"/exchanges/amq.topic/{queue}.paid")
    with outbox.relay(broker):
        received = [(message.body, message.routing_key.partition(".")[2]) for message in receive(queue, 5)]
    expected = [("a1", "placed"), ("a2", "paid é"), ("a3", "billed"), ("b1", "placed"), ("b2", "billed")]
    assert sorted(received, key=lambda pair: pair[0][0]) == expected
    assert [(backlog.waiting, backlog.refused, backlog.held) for backlog in outbox.backlog()] == [(0, 1, 1)]


def test_blocked_routing_key_delays_only_its_own_keys(outbox, store, broker, receive):
    administration, (full, free) = broker.administration, ("/exchanges/shop/full", "/exchanges/shop/free")
    administration.create_queue(full)
    administration.pause_production(Queue(full))
    store("a1", queue=full)
    store("a2", "b1", "b2", queue=free)
    with outbox.relay(broker):
        assert [message.body for message in receive(free, 2)] == ["b1", "b2"]
        administration.resume_production(Queue(full))
        assert (receive(full, 1)[0].body, receive(free, 1)[0].body) == ("a1", "a2")


@pytest.mark.parametrize(("outcome", "expected"), [("unsent", ["b1", "a1", "a2"]), ("in_doubt", ["a1", "b1", "a1", "a2"])])
def test_unconfirmed_message_is_resent_before_its_successor(outbox, store, broker, receive, monkeypatch, outcome, expected):
    send = EmbeddedSender.send

    def fail_first(self, messages, **limits):
        monkeypatch.setattr(EmbeddedSender, "send", send)
        send(self, messages[outcome == "unsent" :], **limits)
        raise SendError("failed", confirmed=[message.message_id for message in messages[1:]], **{outcome: [messages[0].message_id]})

    monkeypatch.setattr(EmbeddedSender, "send", fail_first)
    uuids = store("a1", "a2", "b1")
    with outbox.relay(broker):
        received = receive("orders", len(expected))
    assert [message.body for message in received] == expected
    assert {message.properties["uuid"] for message in received} == set(uuids)


def test_database_outage_after_send_causes_no_duplicate(outbox, store, broker, receive, monkeypatch):
    settle = outbox.store.settle

    def fail_once(*_):
        monkeypatch.setattr(outbox.store, "settle", settle)
        raise HistoryUnavailableError("down")

    monkeypatch.setattr(outbox.store, "settle", fail_once)
    store("a")
    with outbox.relay(broker):
        wait_until(lambda: not outbox.backlog())
    assert receive("orders", 1)[0].body == "a"


def test_paused_destination_blocks_no_other(outbox, store, broker, receive):
    administration = broker.administration
    administration.create_queue("blocked")
    administration.pause_production(Queue("blocked"))
    store("a", queue="blocked", time_to_live=60)
    store("a")
    with outbox.relay(broker):
        receive("orders", 1)
    resumed = time.time()
    administration.resume_production(Queue("blocked"))
    with outbox.relay(broker):
        assert receive("blocked", 1)[0].expiration < resumed + 60


@pytest.mark.parametrize(("waited", "remaining"), [(40, 20), (70, 0)])
def test_time_in_a_store_without_delays_counts_towards_the_delivery_delay(waited, remaining):
    properties = {"uuid": 'a"\\\n', "city": "Köln"}
    content = new_content(Queue("orders"), "x", {"delivery_delay": 60, "properties": properties})
    sent = from_record(to_record(Queue("orders"), content, None, store_delays=False).envelope, content.timestamp + waited)
    assert (sent.delivery_time or sent.timestamp) - sent.timestamp == pytest.approx(remaining)
    assert from_record(to_record(Queue("orders"), sent, None).envelope, 0).properties() == properties


def test_refused_messages_are_listed_retried_and_dropped(outbox, store, database, database_url, broker, receive, capsys):
    def command(*words):
        assert main(["outbox", *words, "--database", database_url]) == 0
        return capsys.readouterr().out

    broker.administration.create_queue("orders", bytes_maximum=5000)
    uuids = store("a1", "b" * 9000, "b2", "c1", "a2", "damaged")
    with database:
        database.execute("UPDATE jmsclient_outbox SET envelope = x'00' WHERE order_key = 'd'")
    with outbox.relay(broker):
        assert [message.body for message in receive("orders", 3)] == ["a1", "c1", "a2"]
    assert command("retry", "--all") == "2 queued again\n"
    with outbox.relay(broker):
        pass
    assert json.loads(command("stats", "--format", "json")).items() >= {"waiting": 0, "refused": 2, "held": 1}.items()
    assert "unreadable-6" in command("list")
    assert main(["outbox", "drop", uuids[1], "typo", "--database", database_url]) == 1
    command("drop", uuids[1], "unreadable-6")
    with outbox.relay(broker):
        assert receive("orders", 1)[0].body == "b2"
    assert "is empty" in command("stats")


@pytest.fixture
def command(database_url, capsys):
    def command(words, code=0):
        assert main(["outbox", *words.split(), "--database", database_url]) == code
        return "".join(capsys.readouterr())

    return command


@pytest.fixture
def refuse(outbox):
    def refuse():
        """Refuse the first message of each key, as a relay does if the destination is missing, and hold the others."""
        for destination in outbox.store.destinations(""):
            queue = OutboxQueue("", destination)
            first = {key: position for position, key, _ in reversed(outbox.store.take(queue, "relay", 60))}
            outbox.store.settle(queue, "relay", [], dict.fromkeys(first.values(), f"{destination} is missing"))
            outbox.store.settle(queue, "relay", [row[0] for row in outbox.store.take(queue, "relay", 60)], {})

    return refuse


def test_logged_command_finds_a_refused_message_when_pasted(database_url, database, broker, monkeypatch, caplog, capsys):
    monkeypatch.setattr(relay.BatchSender, "send", lambda *_: relay.BatchResult(refused={1: "too large"}, destinations={1: "q"}))
    with Outbox(database_url, namespace="web shop") as outbox:
        outbox.create_tables()
        with database:
            uuid = outbox.send("q", "a", connection=database)
        with outbox.relay(broker):
            wait_until(lambda: "was refused" in caplog.text)
    (line,) = (line for line in caplog.messages if "was refused" in line)
    assert main(shlex.split(line.split("`")[1].replace("\\", "/"))[1:]) == 0
    assert uuid in capsys.readouterr().out


def test_interrupted_retry_to_another_destination_can_be_repeated(store, refuse, command, monkeypatch):
    def fail(*_, **__):
        raise HistoryUnavailableError("cut")

    store("a1", queue="ordres")
    store("a2", queue="biling")
    refuse()
    with monkeypatch.context() as patch:
        patch.setattr(Refusal, "resolve", fail)
        command("retry --all --destination ordres --to billing", 1)
    assert command("retry --all --to billing --yes") == "2 queued again for billing\n"


def test_retry_to_another_destination_takes_the_held_messages_along_in_order(outbox, store, refuse, command, broker, receive):
    uuids = store("a1", "a2", "b1", "a3", queue="/exchanges/billing/paid", priority=7)
    store("a4", queue="/exchanges/billing/refunded")
    store("c1", queue="ordres")
    refuse()
    assert "2 destinations (/exchanges/billing/paid, ordres); add --destination" in command("retry --all --to billing", 2)
    assert "name is missing" in command("retry --all --to queue:///", 2)
    assert (
        command("retry --all --destination /exchanges/billing --to billing --yes")
        == "2 queued again for billing, followed by 2 held\n"
    )
    with outbox.relay(broker):
        received = sorted(receive("billing", 4), key=lambda message: message.body[0])
        assert receive("/exchanges/billing/refunded", 1)[0].body == "a4"
    assert [message.properties["uuid"] for message in received] == [uuids[index] for index in (0, 1, 3, 2)]
    assert {(message.destination, message.priority) for message in received} == {(Queue("billing"), 7)}
    assert command("drop --all --trigger book --yes") == "0 dropped\n"
    assert command("drop --all --destination ordres --yes") == "1 dropped\n"


def test_refused_message_is_shown_with_short_names_and_its_age(store, refuse, command):
    with using_clock(SimpleNamespace(wall=lambda: time.time() - 7300)):
        uuid, _ = store("a1", "a2", queue="/exchanges/billing/paid")
    refuse()
    for words, expected in (("stats", " 2 hours "), ("list", " /exchanges/billing/paid "), (f"show {uuid}", " a1\n")):
        assert expected in (output := command(words))
        assert "queue:" not in output
    listed = json.loads(command("list --format json"))
    assert (listed["destination"], listed["to"]) == ("queue:////exchanges/billing", "queue:////exchanges/billing/paid")
    assert json.loads(command("stats --format json"))["age"] == 0


def test_unreadable_message_is_not_redirected(store, refuse, command, database):
    store("a1", "damaged")
    refuse()
    with database:
        database.execute("UPDATE jmsclient_outbox SET envelope = x'00' WHERE order_key = 'd'")
    assert command("retry --all --to other --yes", 1).startswith("1 queued again for other\nunreadable-2 is unreadable")
    assert "unreadable-2" in command("show unreadable-2")


@pytest.mark.parametrize("words", ["stats", "list --format json", "retry --all"])
def test_commands_name_the_other_namespaces_that_have_messages(store, database_url, capsys, words):
    store("a1")
    assert main(["outbox", *words.split(), "--database", database_url]) == 0
    assert capsys.readouterr().err == ""
    assert main(["outbox", *words.split(), "--database", database_url, "--namespace", "shop"]) == 0
    assert "other namespaces have unsent messages: 'default'" in capsys.readouterr().err


def test_application_code_and_commands_share_the_namespace_setting(outbox, database, database_url, monkeypatch, capsys):
    monkeypatch.setenv("JMSCLIENT_NAMESPACE", "shop")
    with database:
        Outbox().send("orders", "a1", connection=database)
    assert main(["outbox", "stats", "--format", "json", "--database", database_url]) == 0
    assert json.loads(capsys.readouterr().out)["waiting"] == 1


@pytest.mark.parametrize("url", BROKERS[:1], indirect=True)
def test_rabbitmq_refusals_are_explained_and_redirected(outbox, store, broker, receive, command, caplog):
    queue = uuid4().hex
    store("a", "b", queue="/exchanges/missing/key")
    store("a" * (17 << 20), "b", queue=queue)
    with outbox.relay(broker):
        assert receive(queue, 1)[0].body == "b"
    assert sorted((backlog.waiting, backlog.refused) for backlog in outbox.backlog()) == [(0, 1), (0, 2)]
    (line,) = (line for line in caplog.messages if "no exchange" in line)
    assert line.startswith("2 outbox messages were refused. The first is for /exchanges/missing/key: ")
    assert "; create the exchange on the broker;" in line
    assert "queue:" not in line
    command(f"retry --all --destination /exchanges/missing --to {queue}")
    with outbox.relay(broker):
        assert [message.body for message in receive(queue, 2)] == ["a", "b"]


@pytest.mark.slow
def test_outbox_run_resumes_after_kill_and_stops_on_sigterm(outbox, store, database_url, tmp_path):
    url, uuids = f"embedded:?store={tmp_path / 'store.db'}", store(*map(str, range(5000)), keyed=False)
    command = [sys.executable, "-m", "jmsclient", "outbox", "run", "--url", url, "--database", database_url]
    for max_waiting, end in ((4999, "kill"), (0, "terminate")):
        with subprocess.Popen(command) as process:
            try:
                while process.poll() is None and sum(backlog.waiting for backlog in outbox.backlog()) > max_waiting:
                    time.sleep(0.005)
            finally:
                getattr(process, end)()
        uuids += store("one more", keyed=False)
    assert process.returncode == 0
    with connect(url) as connection:
        arrived = [message.properties["uuid"] for message in connection.create_session().create_browser("orders")]
    assert list(dict.fromkeys(arrived)) == uuids[:-1]
