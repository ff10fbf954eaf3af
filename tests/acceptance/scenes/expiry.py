"""Persistent messages that expire in the client's buffer are neither run nor lost."""

import threading
import time

from tests.acceptance.catalogue import scene
from tests.acceptance.stage import SEVERAL_POLLS, TIMEOUT, expect, needing_right, wait_for_runs, wait_until

TIME_TO_LIVE = 1
STALE = ["stale 0", "stale 1"]


def expire_behind_busy_handlers(stage, source=None, *, busy=1, shares_sessions=False, **settings):
    """Let two messages expire between two live ones, while `busy` messages hold up the trigger."""
    expiry_queue, tag = stage.special_queue("expiry"), {"scene": stage.namespace}
    slow, released = [f"slow {number}" for number in range(busy)], threading.Event()
    runs, expired, dead_letters = [], [], []

    def book(order: str):
        book_all([order])

    def book_all(orders: list[str]):
        runs.extend(orders)
        released.wait(TIMEOUT)

    def count_outcomes():
        while (message := consumer.receive(0.1)) is not None:
            expired.append(message)
        dead_letters.extend(stage.drain(stage.failed))
        return len(runs + expired + dead_letters)

    with stage.connection.create_session() as session:
        with needing_right("receive from the expiry queue"):
            consumer = session.create_consumer(expiry_queue, selector=f"scene = '{stage.namespace}'")  # applications may share it
        with stage.worker(book_all if "batch" in settings else book, source, **settings):
            for count, order in enumerate(slow, 1):
                stage.send(order, to=source, properties=tag)
                wait_for_runs(runs, count)
            stage.send("before", to=source, properties=tag)
            stage.send(*STALE, to=source, properties=tag, time_to_live=TIME_TO_LIVE)
            stage.send("after", to=source, properties=tag)
            time.sleep(TIME_TO_LIVE + 2 * SEVERAL_POLLS)
            released.set()
            wait_until(lambda: count_outcomes() >= busy + 4, TIMEOUT, message=lambda: f"Ran {runs}, and {len(expired)} expired")
        count_outcomes()
    expect("runs and parked messages", (sorted(runs), stage.parked()), (["after", "before", *slow], []))
    expect("expired or dead-lettered", sorted(message.text for message in expired + dead_letters), STALE)
    reasons = [dead.properties.get("JMS_jmsclient_reason") for dead in dead_letters]
    expect("reasons of the dead letters", reasons, ["expired"] * len(reasons) if shares_sessions else [])


@scene
def expired_message_reaches_the_expiry_queue(stage):
    expire_behind_busy_handlers(stage, busy=2, concurrency=2, prefetch=10)


@scene
def expired_message_behind_its_key_reaches_the_expiry_queue(stage):
    expire_behind_busy_handlers(stage, concurrency=4, order_by="scene")


@scene
def expired_member_of_a_batch_is_neither_run_nor_lost(stage):
    expire_behind_busy_handlers(stage, busy=2, shares_sessions=True, concurrency=2, batch=4, batch_wait=0.05, prefetch=20)


@scene
def expired_message_of_a_subscription_is_neither_run_nor_lost(stage):
    stage.special_queue("expiry")
    topic, name = stage.subscription()
    expire_behind_busy_handlers(stage, topic, shares_sessions=True, subscription=name, concurrency=4, order_by="scene")
