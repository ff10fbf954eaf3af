"""A worker that is stopped, is killed, or loses its connection."""

import os
import signal
import threading

from jmsclient import Delivery, Status
from tests.acceptance import network
from tests.acceptance.catalogue import also_transacted, scene
from tests.acceptance.stage import TIMEOUT, TRIGGER, expect, numbers, wait_for_runs, wait_until

LEASE = 2
"""Seconds until the next worker may take over a killed worker's messages."""


def die():
    os.kill(os.getpid(), signal.SIGKILL)


@scene
def graceful_stop_finishes_the_handler_and_loses_nothing(stage):
    def book(order: str, delivery: Delivery):
        if order == "2":
            first.request_stop()
            wait_until(lambda: first.stopping, TIMEOUT)
        delivery.send(stage.output, order)

    stage.send(*numbers(10))
    with (first := stage.worker(book)):
        expect("stop requested", first.wait(TIMEOUT), True)
    with stage.worker(book):
        expect("output", sorted(stage.texts(stage.output, 10)), numbers(10))
    expect("parked", stage.parked(), [])


def die_in_three_handlers(stage):
    all_running = threading.Barrier(3, action=die)

    def book(order: str):
        all_running.wait(TIMEOUT)

    with stage.worker(book, concurrency=3, lease=LEASE) as worker:
        worker.wait(TIMEOUT)


@scene
def resolver_or_operator_decides_in_doubt_messages_after_a_kill(stage):
    stage.require_other_processes()
    verdicts = {"booked": Status.DUPLICATE, "missing": Status.NEW, "unknown": Status.IN_DOUBT}
    runs, resolved = [], []

    def book(order: str):
        runs.append(order)

    def resolve(request):
        resolved.append(request.id)
        return verdicts[request.id]

    stage.send(*verdicts)
    stage.run_until_killed(die_in_three_handlers)
    with stage.worker(book, resolver=resolve):
        wait_until(lambda: len(resolved) >= 3 and runs and stage.parked(), message=lambda: f"Resolved {resolved}, ran {runs}")
    expect("runs and parked messages", (runs, stage.parked()), (["missing"], ["unknown"]))
    with stage.history() as history:
        history.decide(TRIGGER, "unknown", Status.NEW, by="operator")
    with stage.worker(book):
        wait_for_runs(runs, 2)
    expect("runs and parked messages", (runs, stage.parked()), (["missing", "unknown"], []))


def die_in_a_subscriber(stage):
    topic, name = stage.subscription()
    published = threading.Event()

    def book(order: str):
        if order == "fatal":
            published.wait(TIMEOUT)
            die()

    with stage.worker(book, topic, subscription=name, lease=LEASE) as worker:
        stage.send("done", "fatal", "waiting", to=topic)
        published.set()
        worker.wait(TIMEOUT)


@scene
def durable_subscription_survives_a_kill(stage):
    stage.require_other_processes()
    topic, name = stage.subscription()
    runs = []

    def book(order: str):
        runs.append(order)

    stage.run_until_killed(die_in_a_subscriber)
    stage.send("while down", to=topic)
    with stage.worker(book, topic, subscription=name):
        wait_until(lambda: len(runs) >= 2 and stage.parked(), message=lambda: f"Ran {runs}, parked {stage.parked()}")
    expect("runs and parked messages", (sorted(runs), stage.parked()), (["waiting", "while down"], ["fatal"]))


def lose_connection(stage):
    """Cut the worker's connection, and wait until the worker has noticed."""
    stage.disconnect()
    network.cut()
    wait_until(lambda: "link_lost" in stage.events, TIMEOUT, message="The worker has not noticed the lost connection.")


@also_transacted
@scene
def lost_connection_loses_and_repeats_no_output(stage, transacted=False):
    stage.require_network()
    runs, is_cut = [], threading.Event()

    def book(order: str, delivery: Delivery):
        runs.append(order)
        if order == "2":
            is_cut.wait(TIMEOUT)
        delivery.send(stage.output, order)

    with stage.worker(book, transacted=transacted):
        stage.send(*numbers(6))
        wait_for_runs(runs, 3)
        lose_connection(stage)
        is_cut.set()
        expect("output", sorted(stage.texts(stage.output, 6)), numbers(6))
    if not transacted:  # a transaction that was rolled back runs again
        expect("runs", sorted(runs), numbers(6))
    expect("parked", stage.parked(), [])


@scene
def subscription_backlog_runs_after_a_lost_connection(stage):
    stage.require_network()
    topic, name = stage.subscription()
    runs, is_cut = [], threading.Event()

    def book(order: str):
        runs.append(order)
        is_cut.wait(TIMEOUT)

    # Without a history, every message that the client has fetched is In Doubt. That must be only the running message.
    with stage.worker(book, topic, subscription=name, history=None, prefetch=1):
        stage.send(*numbers(6), to=topic)
        wait_for_runs(runs, 1)
        lose_connection(stage)
        is_cut.set()
        wait_until(lambda: set(runs) == set(numbers(6)), message=lambda: f"Of 6 messages, these ran: {runs}")
    expect("dead letters that never ran", {dead.text for dead in stage.drain(stage.failed)} - {"0"}, set())
