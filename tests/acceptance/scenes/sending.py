"""Sends from a handler: refused ones, transactions, the outbox and delays."""

import sqlite3
import time
from contextlib import closing

from jmsclient import Delivery, JmsClientError, Session, Topic, UnsupportedFeatureError, Worker
from jmsclient.destination import parse_destination
from jmsclient.history import open_history
from jmsclient.history.commands import Complete
from jmsclient.outbox import Outbox
from jmsclient.outbox.records import new_content, to_record
from tests.acceptance.catalogue import also_transacted, scene, scenes
from tests.acceptance.stage import SEVERAL_POLLS, TIMEOUT, TRIGGER, NotApplicable, expect, numbers, wait_for_runs, wait_until

DELAY = 2.0
DELAY_REFUSED = 'a delay is refused, because the scheduler of ActiveMQ Classic is off; set schedulerSupport="true"'
NO_SCHEDULER = 'a delayed message arrives early, because the scheduler of ActiveMQ Classic is off; set schedulerSupport="true"'


def refusing_queue(stage):
    if (queue := (forbidden := stage.target.special_queues.get("forbidden"))) is None:
        queue = stage.temporary_queue(stage.connection)
        queue.delete()
    try:
        stage.send("test", to=queue)
    except JmsClientError:
        return queue
    assert not forbidden, f"the forbidden queue {queue} accepted a test message; remove that message"
    stage.record_strays(queue)
    raise NotApplicable("a broker that refuses a send to a deleted queue")


def expect_refusal(stage, text, *, transacted=False):
    """Expect a dead letter if the transaction has undone the handler's work, and otherwise a parked message."""
    if transacted:
        expect("dead letters", stage.texts(stage.failed, 1), [text])
    else:
        expect("parked messages", len(wait_until(stage.parked, TIMEOUT, message="The refused message was not parked.")), 1)


@also_transacted
@scene
def refused_send_affects_only_its_own_message(stage, **settings):
    dead_letters = []

    def kept():
        dead_letters.extend(dead.text for dead in stage.drain(stage.failed))
        return stage.parked() + dead_letters

    def route(order: str, delivery: Delivery):
        delivery.send(refusing if order == "refused" else stage.output, order)

    worker, refusing = stage.worker(route, **settings), refusing_queue(stage)
    stage.send("before", "refused", "after")
    with worker:
        expect("output", stage.texts(stage.output, 2), ["before", "after"])
        # If the provider refuses only at the commit, the message is redelivered, and may fail after its successor has run.
        wait_until(lambda: kept() or "reply_dropped" in stage.events, TIMEOUT, message="The refused message was not set aside.")
        stage.wait_for_returns()
    expect("parked or dead-lettered", kept(), [] if "reply_dropped" in stage.events else ["refused"])
    if not settings.get("transacted"):  # the handler's work is done, and a requeue would repeat it
        expect("dead letters", dead_letters, [])
    expect("lost connections", stage.events.count("link_lost"), 0)


@also_transacted
@scene
def text_outside_its_ccsid_fails_only_its_own_message(stage, **settings):
    if "IBM" not in stage.connection.metadata.provider_name:
        raise NotApplicable("IBM MQ")

    def register(name: str, delivery: Delivery):
        delivery.send(stage.output, name, properties={"JMS_IBM_Character_Set": "819"})

    stage.send("before", "O\u2019Example", "after")
    with stage.worker(register, **settings):
        expect("output", stage.texts(stage.output, 2), ["before", "after"])
        expect_refusal(stage, "O\u2019Example", **settings)


@also_transacted
@scene
def send_to_a_missing_queue_fails_only_its_own_message(stage, **settings):
    missing = stage.special_queue("missing")

    def route(order: str, delivery: Delivery):
        delivery.send(missing if order == "refused" else stage.output, order)

    worker = stage.worker(route, **settings)
    stage.send("before", "refused", "after")
    with worker:
        expect("output", stage.texts(stage.output, 2), ["before", "after"])
        expect_refusal(stage, "refused", **settings)


@scenes(
    {
        "wildcard_destination_holds_up_no_other_message": {},
        "wildcard_destination_holds_up_no_other_message_when_transacted": {"transacted": True},
        "wildcard_destination_holds_up_no_other_message_of_an_outbox": {"outbox": True},
    }
)
def wildcard_destination_holds_up_no_other_message(stage, **settings):
    """Newer Artemis versions refuse the wildcard. It is a topic, so a broker that accepts it keeps no message."""
    if stage.target.topic is None:
        raise NotApplicable("TOPIC")
    wildcard = Topic(f"{stage.namespace}.*")
    history_url = f"sqlite:{stage.folder / 'refusals.db'}?may_forget=yes"  # the target's history would keep a refused message
    shipped, dead_letters = [], []

    def route(order: str, delivery: Delivery):
        delivery.send(wildcard if order == "odd" else stage.output, order)

    def ship(order: str):
        shipped.append(order)

    def set_aside():
        dead_letters.extend(dead.text for dead in stage.drain(stage.failed))
        with open_history(history_url, namespace=stage.namespace) as history:
            return (
                len(dead_letters)
                + len(history.in_doubt(TRIGGER))
                + sum(backlog.refused for backlog in history.outbox.backlog(TRIGGER))
            )

    worker = stage.worker(route, history=history_url, **settings)
    worker.trigger(stage.output, name="shipping", error_destination=stage.failed)(ship)
    refusals = 1 if is_refused(stage, wildcard) else 0
    stage.send("before", "odd", "after")
    with worker:
        wait_for_runs(shipped, 2)
        wait_until(lambda: set_aside() >= refusals, TIMEOUT, message="The refused message was not set aside.")
        stage.wait_for_returns()
    expect("runs of the second trigger", sorted(shipped), ["after", "before"])
    expect("dead letters, parked messages and refused outbox messages", set_aside(), refusals)
    expect("lost connections", stage.events.count("link_lost"), 0)


def is_refused(stage, destination):
    try:
        stage.send("test", to=destination)
    except JmsClientError:
        return True
    return False


@scene
def transacted_session_sends_only_on_commit(stage):
    def book(order: str, transaction: Session):
        transaction.create_producer(stage.output).send(order)
        if order == "bad":
            raise ValueError(order)

    with stage.worker(book, transacted=True):
        stage.send("bad", *numbers(5))
        expect("output", stage.texts(stage.output, 5), numbers(5))
        expect("dead letters", stage.texts(stage.failed, 1), ["bad"])
        stage.wait_for_returns()  # a Java client's rollback returns the failed message, which the worker then drops


@scene
def outbox_keeps_the_messages_for_another_broker(stage):
    def book(order: str, delivery: Delivery):
        delivery.send(stage.output, order)

    # The target's history would keep the other broker's message.
    history_url = f"sqlite:{stage.folder / 'brokers.db'}?may_forget=yes"
    output = parse_destination(stage.output)
    foreign = to_record(output, new_content(output, "foreign", {}), None, brokers=["elsewhere:1"])
    with open_history(history_url, namespace=stage.namespace) as history:
        history.outbox.prepare()
        history.exchange([Complete(trigger=TRIGGER, id="foreign", token="t", outgoing=[foreign])])
        stage.send("own")
        with stage.worker(book, history=history_url, outbox=True):
            expect("output", stage.texts(stage.output, 1), ["own"])
        expect("waiting outbox queues", history.outbox.destinations(TRIGGER), [foreign.destination])


@scene
def outbox_relays_the_sends_of_completed_handlers(stage):
    def book(order: str, delivery: Delivery):
        delivery.send(stage.output, order)
        if order == "bad":
            raise ValueError(order)

    stage.send("bad", "0", *numbers(5))
    with stage.worker(book, outbox=True):
        expect("output", sorted(stage.texts(stage.output, 5)), numbers(5))
        expect("dead letters", stage.texts(stage.failed, 1), ["bad"])


@scene
def outbox_relays_committed_messages_in_order(stage):
    file = stage.folder / "shop.db"
    with closing(Outbox(f"sqlite:{file}", namespace=stage.namespace)) as outbox, closing(sqlite3.connect(file)) as database:
        outbox.create_tables()
        for event, finish in [("ordered", database.commit), ("cancelled", database.rollback), ("paid", database.commit)]:
            database.execute("BEGIN")
            outbox.send(stage.output, event, connection=database, key="customer")
            finish()
        with Worker(stage.url, name=stage.namespace, history=None, outbox=outbox):
            expect("output", stage.texts(stage.output, 2), ["ordered", "paid"])


@scene
def delayed_message_waits(stage):
    with stage.connection.create_session() as session:
        consumer = session.create_consumer(stage.output)
        sent_at = time.monotonic()
        try:
            stage.send("reminder", to=stage.output, delivery_delay=DELAY)
        except UnsupportedFeatureError as error:
            if "schedulerSupport" not in str(error):
                raise NotApplicable("delayed delivery") from error
            expect("refused message", consumer.receive(SEVERAL_POLLS), None)
            return DELAY_REFUSED
        message = consumer.receive(DELAY + TIMEOUT)
        waited = time.monotonic() - sent_at
    expect("delayed message", message and message.text, "reminder")
    if waited >= DELAY / 2:  # a Java client may compute the delivery time with its own clock
        return None
    metadata = stage.connection.metadata
    is_classic = metadata.provider_name == "ActiveMQ" and not metadata.provider_version.startswith("2.")  # that is Artemis
    assert is_classic, f"a delay of {DELAY:g} s took only {waited:.1f} s"
    return NO_SCHEDULER
