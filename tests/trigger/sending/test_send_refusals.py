"""With a durable history, a message is parked if the broker refuses one of its sends, or a receiver would skip one."""

import os

import pytest

from jmsclient import Delivery, IllegalStateError, Message, Retry, Session, TriggerOptions, Worker, connect
from jmsclient.history import open_history
from jmsclient.testing import Jms
from jmsclient.trigger.state.parked_sends import outgoing_of, send_again
from tests.support.recorded import named

pytestmark = pytest.mark.rule("TR-78")
HISTORY = "sqlite:history.db"


@pytest.fixture
def broker(jms):
    with connect(jms.url) as connection:
        yield connection.administration


def run(jms, handler, *bodies, **settings):
    worker = Worker(history=HISTORY)
    worker.trigger("jobs", **settings)(handler)
    jms.run(worker)
    for body in bodies:
        jms.send("jobs", body, properties={"uuid": body})
    jms.settled()


def split(job: str, delivery: Delivery):
    for line in ("tea", "milk"):
        delivery.send("lines", line, properties={"uuid": job if job == "bad" else f"{job}/{line}"})


async def split_async(job: str, delivery: Delivery):
    split(job, delivery)


def split_batch(deliveries: list[Delivery]):
    for delivery in deliveries:
        split(delivery.message.text, delivery)


def split_in_session(job: str, session: Session):
    for line in ("tea", "milk"):
        session.create_producer("lines").send(line, properties={"uuid": job if job == "bad" else f"{job}/{line}"})


@pytest.mark.parametrize(
    ("handler", "settings"),
    [
        (split, {"retry": Retry(3, on=Exception)}),
        (split, {"outbox": True, "in_doubt": "acknowledge"}),
        (split, {"transacted": True}),
        (split_async, {"in_doubt": "run"}),
        (split_batch, {"batch": 2, "batch_wait": 5}),
        (split_batch, {"batch": 2, "batch_wait": 5, "transacted": True}),
        (split_in_session, {"transacted": True}),
    ],
)
@pytest.mark.slow_except(2)
def test_message_whose_parts_share_a_uuid_is_parked_without_its_sends(jms, events, handler, settings):
    run(jms, handler, "bad", "good", **settings)
    assert [parked.message.text for parked in jms.in_doubt] == ["bad"]
    assert [line.properties["uuid"] for line in jms.messages("lines")] == ["good/tea", "good/milk"]
    assert "give each part its own uuid" in named(events, "in_doubt")[0].text


@pytest.mark.parametrize(
    "second",
    [
        {"destination": "lines", "body": "tea", "correlation_id": "other"},
        {"destination": "audit", "body": "milk"},
        {"destination": "lines", "body": "milk", "delivery_delay": 101},
    ],
)
def test_uuid_may_repeat_with_the_same_body_elsewhere_or_much_later(jms, second):
    def send_twice(delivery: Delivery):
        delivery.send("lines", "tea", properties={"uuid": "1"})
        delivery.send(**second, properties={"uuid": "1"})

    run(jms, send_twice, "17", history_ttl=100)
    assert (jms.in_doubt, jms.receive("lines").text) == ([], "tea")


def putting_back(calls, body="17", uuid="17", **arguments):
    def handle(job: str, delivery: Delivery):
        calls.append(job)
        if len(calls) == 1:
            delivery.send("jobs", body, properties={"uuid": uuid}, **arguments)

    return handle


@pytest.mark.parametrize(
    ("settings", "send"),
    [
        ({}, {}),
        ({"outbox": True, "history_ttl": 100}, {"delivery_delay": 100}),
        ({"id_from": lambda message: message.text}, {"uuid": "other"}),
        ({"selector": "uuid = '17'"}, {}),
        ({"options": TriggerOptions(body_check=True)}, {}),
    ],
)
def test_message_that_is_put_back_under_its_key_is_parked(jms, events, settings, send):
    run(jms, putting_back(calls := [], **send), "17", **settings)
    assert (calls, len(jms.in_doubt), jms.messages("jobs")) == (["17"], 1, [])
    assert "retry=" in named(events, "in_doubt")[0].text


@pytest.mark.parametrize(
    ("settings", "send"),
    [
        ({}, {"uuid": "17/2"}),
        ({"history_ttl": 100}, {"delivery_delay": 110}),
        ({"id_from": lambda message: message.text}, {"body": "18"}),
        ({"non_persistent": "bypass"}, {"persistent": False}),
        ({"in_doubt": "run", "options": TriggerOptions(body_check=True)}, {"body": "18"}),
    ],
)
@pytest.mark.slow_except(2)
def test_copy_that_will_run_may_be_put_back(jms, settings, send):
    run(jms, putting_back(calls := [], **send), "17", **settings)
    assert (len(calls), jms.in_doubt) == (2, [])


def test_fixture_fails_a_test_that_ignores_a_refused_send():
    with pytest.raises(AssertionError, match="send was refused"), Jms() as jms:
        run(jms, split, "bad")


@pytest.mark.rule("TR-79")
@pytest.mark.parametrize("settings", [{}, {"retry": Retry(3, on=Exception)}])
def test_send_that_the_broker_refuses_is_finished_without_another_run(jms, broker, events, tmp_path, settings):
    calls = []
    worker = Worker(history=HISTORY)

    @worker.trigger("jobs", name="jobs", **settings)
    def charge(job: str, delivery: Delivery):
        calls.append(job)
        delivery.send("invoices", "x" * 500)

    broker.create_queue("invoices", bytes_maximum=100)
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        jms.run(worker, history=history)
        jms.send("jobs", "17")
        jms.settled()
        [parked] = history.scan_parked("jobs")
        assert (parked.reason, len(outgoing_of(parked)), jms.dead_letters) == ("send_in_doubt", 1, [])
        assert "was refused" in named(events, "send_in_doubt")[0].text

        broker.delete_destination("invoices")
        send_again(history, parked, "test")
        assert (len(jms.receive("invoices").text), calls) == (500, ["17"])
        jms.stop()


@pytest.mark.rule("TR-79")
@pytest.mark.parametrize("settings", [{"in_doubt": "run"}, {"transacted": True}, {"history": "memory:"}])
def test_send_that_the_broker_refuses_fails_other_triggers(jms, broker, settings):
    def charge(delivery: Delivery):
        delivery.send("invoices", "x" * 500)

    broker.create_queue("invoices", bytes_maximum=100)
    run(jms, charge, "17", **settings)
    assert (len(jms.dead_letters), jms.in_doubt) == (1, [])


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_send_in_a_forked_child_raises():
    delivery = Delivery.of(Message("17"))
    if (child := os.fork()) == 0:
        try:
            delivery.send("invoices", "lost")
        except IllegalStateError:
            os._exit(7)
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


def test_batch_that_feeds_its_own_queue_computes_each_key_only_a_few_times(jms):
    keys = []

    def crawl(deliveries: list[Delivery]):
        for delivery in deliveries:
            if "/" not in delivery.message.text:
                delivery.send("jobs", f"{delivery.message.text}/next")

    run(jms, crawl, *map(str, range(20)), batch=20, batch_wait=5, id_from=lambda message: keys.append(1) or message.text)
    assert (jms.in_doubt, len(keys)) == ([], 80)  # each page is received and sent once, or received and looked up once
