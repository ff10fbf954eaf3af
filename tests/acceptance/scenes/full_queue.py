"""Sends to a queue that blocks its producers while it is full. Together, a scene's messages exceed the queue's limit."""

import time
from concurrent.futures import ThreadPoolExecutor

from jmsclient import Delivery, Message, SendError, Session, connect
from jmsclient.outbox.relay import LEASE
from tests.acceptance import network
from tests.acceptance.catalogue import also_transacted, scene
from tests.acceptance.stage import TIMEOUT, expect, numbers, wait_for_runs, wait_until

COUNT, SIZE = 30, 5000
LINES = [number.ljust(SIZE) for number in numbers(COUNT)]


def expect_lines(stage, queue):
    expect("lines", [text.strip() for text in stage.texts(queue, COUNT)], numbers(COUNT))
    expect("further lines", stage.drain(queue), [])


def expect_split_file(stage, **settings):
    queue, runs, lines = stage.special_queue("small"), [], []

    def split(file: str, delivery: Delivery):
        runs.append(file)
        for line in LINES:
            delivery.send(queue, line)

    def book(line: str, delivery: Delivery):
        lines.append(line.strip())
        delivery.send(stage.output, line.strip())

    stage.send("file")
    worker = stage.worker(split, **settings)
    worker.trigger(queue, error_destination=stage.failed)(book)
    with worker:
        wait_for_runs(lines, COUNT)
    expect("runs and lines", (runs, lines, stage.drain(queue)), (["file"], numbers(COUNT), []))
    expect_lines(stage, stage.output)


@scene
def full_queue_only_slows_a_worker_that_also_reads_it(stage):
    expect_split_file(stage)


@scene
def full_queue_only_slows_the_outbox(stage):
    expect_split_file(stage, outbox=True)


@scene
def full_queue_only_slows_a_producer(stage):
    queue = stage.special_queue("small")
    with stage.connection.create_session() as session, ThreadPoolExecutor(1) as thread:
        ids = thread.submit(session.create_producer(queue).send_many, LINES)
        expect("ids", [message.message_id for message in stage.receive(queue, COUNT)], ids.result(TIMEOUT))
    expect("further lines", stage.drain(queue), [])


@scene
def full_queue_only_slows_a_requeue(stage):
    queue = stage.special_queue("small")
    stage.require_browsing(stage.failed)
    with stage.connection.create_session() as session, ThreadPoolExecutor(1) as thread:
        session.create_producer(stage.failed).send_many(map(Message, LINES))
        requeue = thread.submit(stage.cli, "dead-letters", "retry", "--all", "--queue", stage.failed, "--to", queue, "--yes")
        expect_lines(stage, queue)
        requeue.result(TIMEOUT)


@also_transacted
@scene
def full_queue_is_reported_and_a_stop_needs_no_decision(stage, **settings):
    queue = stage.special_queue("small")

    def book(order: str, delivery: Delivery):
        delivery.send(queue, order.ljust(SIZE))

    stage.send(*numbers(COUNT))
    with stage.worker(book, **settings) as worker:
        [trigger] = worker.triggers.values()
        wait_until(lambda: "send_delayed" in stage.events, TIMEOUT, message="The worker did not warn of its blocked send.")
        assert trigger.standstills["send"].seconds > 1, "the health check does not see the blocked send"
        worker.stop(0.1)
    with stage.worker(book, **settings):
        expect("invoices", sorted(stage.texts(queue, COUNT), key=int), LINES)
    expect("parked and further invoices", (stage.parked(), stage.drain(queue)), ([], []))


@scene
def full_queue_and_a_lost_connection_need_no_decision(stage):
    queue = stage.special_queue("small")

    def book(order: str, delivery: Delivery):
        delivery.send(queue, order.ljust(SIZE))

    stage.send(*numbers(COUNT))
    stage.disconnect()
    with stage.worker(book) as worker:
        [trigger] = worker.triggers.values()
        wait_until(lambda: (wait := trigger.standstills["send"]) and wait.seconds > 1 and trigger.counters["completed"], TIMEOUT)
        network.cut()
        expect_lines(stage, queue)
        stage.wait_for_returns()
    expect("parked", stage.parked(), [])


@scene
def full_queue_ends_a_send_with_its_confirmed_and_unsent_ids(stage):
    queue = stage.special_queue("small")
    with connect(stage.url, request_timeout=4) as connection:
        session = connection.create_session()
        try:
            session.create_producer(queue).send_many(LINES)
        except SendError as error:
            confirmed, rest = list(error.confirmed), (len(error.in_doubt), len(error.unsent))
        else:
            raise AssertionError(f"{queue} has taken {COUNT * SIZE} bytes without a consumer")
        session.create_producer(stage.output).send("elsewhere")
        expect("ids", [message.message_id for message in stage.receive(queue, len(confirmed))], confirmed)
    expect("in doubt and unsent", rest, (0, COUNT - len(confirmed)))
    expect("further lines, and the output", (stage.drain(queue), stage.texts(stage.output, 1)), ([], ["elsewhere"]))


@scene
def full_queue_gets_each_message_once_from_two_relays(stage):
    queue = stage.special_queue("small")

    def split(file: str, delivery: Delivery):
        for line in LINES:
            delivery.send(queue, line)

    stage.send("file")
    with stage.worker(split, outbox=True), stage.worker(split, outbox=True):
        time.sleep(2 * LEASE)
        expect_lines(stage, queue)


@scene
def full_queue_gets_nothing_of_a_transaction_that_exceeds_it(stage):
    queue = stage.special_queue("small")

    def split(file: str, transaction: Session):
        transaction.create_producer(queue).send_many(LINES)

    stage.send("file")
    with stage.worker(split, transacted=True) as worker:
        [trigger] = worker.triggers.values()
        wait_until(lambda: "send_delayed" in stage.events, TIMEOUT, message="The worker did not warn of its blocked send.")
        assert "may exceed its limit" in trigger.standstills["send"].cause
        worker.stop(0.1)
    expect("lines, and the source", (stage.drain(queue), stage.texts(stage.source, 1)), ([], ["file"]))
