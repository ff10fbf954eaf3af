"""The guarantees that a broker ties to a consumer: message groups, exclusive queues, consumer limits and purging."""

import time
from collections import defaultdict

from jmsclient import AcknowledgeMode, Delivery, Retry, TransientError
from tests.acceptance.catalogue import also_transacted, scene
from tests.acceptance.stage import SEVERAL_POLLS, NotApplicable, expect, numbers, wait_for_runs
from tests.support.waiting import wait_until

GROUP = "JMSXGroupID"
EVENTS = [customer + step for step in "012" for customer in "ab"]


def require_groups(stage):
    if stage.connection.capabilities.order_property != GROUP:
        raise NotApplicable("message groups in a Java client")


def send_groups(stage, events, queue=None):
    sender = stage.sender()
    for event in events:
        sender.send(queue or stage.source, event, properties={GROUP: event[0]})


def expect_order_in_two_workers(stage, **settings):
    """Each group's first message is slow and fails once, so the next one would overtake it."""
    require_groups(stage)
    runs = []

    def apply(event: str, delivery: Delivery):
        if event[1] == "0" and delivery.attempt == 1:
            raise TransientError(event)
        runs.append(event)

    def apply_all(events: list[str], deliveries: list[Delivery]):
        time.sleep(SEVERAL_POLLS * any(event[1] == "0" for event in events))
        runs.extend(events)

    handler, retry = apply_all if "batch" in settings else apply, Retry(1, first=SEVERAL_POLLS)
    with stage.worker(handler, retry=retry, **settings), stage.worker(handler, retry=retry, **settings):
        time.sleep(SEVERAL_POLLS)
        send_groups(stage, EVENTS)
        wait_for_runs(runs, len(EVENTS))
    expect(f"runs by group with {settings}", sorted(runs, key=lambda event: event[0]), sorted(EVENTS))
    assert "groups_overlap" not in stage.events, "the trigger warned although it kept the order"


@scene
def groups_keep_their_order_across_workers(stage):
    for settings in ({}, {"concurrency": 3}, {"concurrency": 3, "transacted": True}, {"concurrency": 2, "batch": 2}):
        expect_order_in_two_workers(stage, **settings)


@scene
def groups_keep_their_order_with_an_order_key(stage):
    for key in (True, lambda message: message.text[0]):
        expect_order_in_two_workers(stage, concurrency=3, order_by=key)


@scene
def groups_keep_their_order_in_one_worker(stage):
    runs, events = [], [f"a{number}" for number in range(60)]

    def apply(event: str):
        time.sleep(SEVERAL_POLLS * (event == "a0"))
        runs.append(event)

    send_groups(stage, events)
    with stage.worker(apply, concurrency=8):
        wait_for_runs(runs, len(events))
    expect("runs", runs, events)


@scene
def groups_stay_with_the_worker_beside_another_consumer(stage):
    require_groups(stage)
    runs, sides = [], defaultdict(set)

    def apply(event: str, side="worker"):
        sides[event[0]].add(side)
        runs.append(event)

    with stage.worker(apply), stage.connection.create_session(AcknowledgeMode.TRANSACTED) as session:

        def listen(message):
            session.commit()
            apply(message.text, "listener")

        session.create_consumer(stage.source).listener = listen
        stage.connection.start()
        for count, event in enumerate([customer + step for step in "01" for customer in "abcdef"], 1):
            time.sleep(SEVERAL_POLLS / 2)
            send_groups(stage, [event])
            wait_for_runs(runs, count)
    expect("consumers of each group", {tuple(side) for side in sides.values()}, {("worker",), ("listener",)})


@scene
def groups_use_all_transacted_handlers(stage):
    require_groups(stage)
    runs, sessions = [], set()

    def apply(event: str, delivery: Delivery):
        sessions.add(delivery.session)
        runs.append(event)

    with stage.worker(apply, concurrency=3, transacted=True):
        for count, customer in enumerate("abcdefghijkl", 1):  # one at a time, so that no backlog adds handlers
            send_groups(stage, [customer])
            wait_for_runs(runs, count)
            time.sleep(0.05)
    expect("handlers with a group", len(sessions), 3)


@also_transacted
@scene
def queue_that_waits_for_consumers_gets_them(stage, **settings):
    queue, runs = stage.special_queue("waiting"), []

    def apply(event: str):
        runs.append(event)

    with stage.worker(apply, queue, concurrency=3, **settings):
        for count, order in enumerate(numbers(2), 1):
            stage.send(order, to=queue)
            wait_for_runs(runs, count)
            time.sleep(SEVERAL_POLLS)
        send_groups(stage, EVENTS, queue)
        wait_for_runs(runs, 2 + len(EVENTS))
    expect("runs by group", sorted(runs, key=lambda event: event[0]), numbers(2) + sorted(EVENTS))


@also_transacted
@scene
def groups_keep_their_order_on_a_rebalancing_queue(stage, **settings):
    """A consumer that opened during the slow first message could get the rest of its group."""
    queue, runs, events = stage.special_queue("rebalancing"), [], ["a0", "a1", "a2"]

    def apply(event: str):
        time.sleep(5 * SEVERAL_POLLS * (event == "a0"))
        runs.append(event)

    with stage.worker(apply, queue, concurrency=4, **settings):
        time.sleep(SEVERAL_POLLS)
        send_groups(stage, events, queue)
        wait_for_runs(runs, len(events))
    expect("runs", runs, events)


def expect_standby(stage, queue, **settings):
    runs = []

    def start_worker(name):
        def post(entry: str):
            time.sleep(SEVERAL_POLLS * (entry == "1"))
            runs.append((name, entry))

        return stage.worker(post, queue, **settings)

    def send(*entries):
        for entry in entries:
            stage.connection.send(queue, entry)
        wait_for_runs(runs, int(entries[-1]) + 1)

    with start_worker("active") as active:
        send("0")
        with start_worker("standby"):
            time.sleep(SEVERAL_POLLS)
            send("1", "2", "3")
            active.stop()
            send("4")
    expect(f"runs with {settings}", runs, [*(("active", entry) for entry in numbers(4)), ("standby", "4")])


@scene
def exclusive_queue_has_one_active_worker(stage):
    for settings in ({}, {"concurrency": 3}, {"concurrency": 3, "transacted": True}):
        expect_standby(stage, stage.special_queue("exclusive"), **settings)


@scene
def second_worker_waits_at_the_consumer_limit(stage):
    handlers = 1 if stage.connection.capabilities.prefetch_by_default else 3  # a prefetching consumer would serve all three
    for settings in ({"concurrency": handlers}, {"concurrency": 3, "transacted": True}):
        expect_standby(stage, stage.special_queue("limited"), **settings)
    assert "consumer_limit" in stage.events, "the worker did not say that it runs fewer handlers"


def expect_no_purge(stage, *, reopens, **settings):
    queue, runs = stage.special_queue("purged"), []

    def quote(request: str):
        runs.append(request)

    with stage.worker(quote, queue, **settings) as worker:
        [trigger] = worker.triggers.values()
        if reopens:
            trigger.disable()
            trigger.enable()
        time.sleep(SEVERAL_POLLS)
        stage.send(*numbers(4), to=queue)
        wait_for_runs(runs, 4)
        trigger.suspend()
        wait_until(lambda: trigger.state == "suspended")
        time.sleep(SEVERAL_POLLS)
        stage.send("4", "5", to=queue)
        trigger.resume()
        wait_for_runs(runs, 6)
    expect(f"runs with {settings}", sorted(runs) if settings else runs, numbers(6))


@scene
def running_or_suspended_trigger_keeps_its_queue_from_being_purged(stage):
    expect_no_purge(stage, reopens=False)


@scene
def reopened_trigger_keeps_its_queue_from_being_purged(stage):
    expect_no_purge(stage, reopens=True, concurrency=2, transacted=True)
