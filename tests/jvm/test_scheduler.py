"""The scheduler of the concurrent receiver, against a model of a broker's sessions and without Java."""

from random import Random
from types import SimpleNamespace

import pytest

from jmsclient import Queue
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.contract import ReceiverSpec
from jmsclient.transport.receiver import ConsumerPlan
from jmsclient_jvm.receivers.consumer_rules import closing_occasions
from jmsclient_jvm.receivers.ledger import SessionLedger
from jmsclient_jvm.receivers.scheduler import REDELIVERY_TIMEOUT, SessionScheduler
from jmsclient_jvm.receivers.ties import ConsumerTies


class Session:
    def __init__(self):
        self.consumer = None
        self.messages = []


def concurrent_ties(*, concurrency=8, ordered=True, reserves_groups=False):
    spec = ReceiverSpec(destination=Queue("orders"), concurrency=concurrency, consumers=ConsumerPlan(ordered=ordered))
    return ConsumerTies(spec, reserves_groups=reserves_groups)


def text_with(properties):
    return PlainContent(kind=MessageKind.TEXT, body="", properties=properties)


class Model:
    """Carries out the scheduler's plans on a queue of numbers. `operations` holds those that have started and not ended."""

    def __init__(self, count, *, group_size=1, keeps_order=False, prefetches=False, max_sessions=100, ties=None):
        self.queue = [(number, 1) for number in range(count)]
        self.ledger = SessionLedger()
        self.ledger.add(Session(), 0.0)
        occasions = closing_occasions(source_outlives_consumers=True, prefetches=prefetches, overfetches=False)
        ties = ties or ConsumerTies(ReceiverSpec(destination=Queue("orders")))
        self.scheduler = SessionScheduler(self.ledger, occasions, ties, 0.1, keeps_order=keeps_order)
        self.limits = {"group_size": group_size}
        self.max_sessions = max_sessions
        self.now, self.demand, self.commits = 0.0, 0, 0
        self.operations, self.unsettled, self.consumed = [], [], []

    def plan(self):
        scheduler = self.scheduler
        plan = scheduler.plan(self.demand, self.now, can_grow=len(self.ledger.records) < self.max_sessions, **self.limits)
        self.operations += [(task.record, self.run_task, task) for task in plan.tasks]
        self.operations += [(record, self.finish, record) for record in plan.to_finish]
        self.operations += [(record, self.close_consumer, record) for record in plan.consumers_to_close]
        self.operations += [(None, self.open_session, None)] * plan.opens_session
        sessions = [record for record, _, _ in self.operations]
        assert len(sessions) == len(set(sessions)), "a session has two operations at once"
        assert scheduler.promised <= self.demand

    def step(self, index=0):
        _, run, argument = self.operations.pop(index)
        run(argument)
        self.plan()

    def request(self, count, steps=200):
        self.demand += count
        self.plan()
        while self.operations and (steps := steps - 1):
            self.step()

    def settle(self, arrivals, *, is_consumed=True):
        for arrival in list(arrivals):
            self.unsettled.remove(arrival)
            arrival.is_accepted = is_consumed
            self.ledger.settle(arrival.record, is_consumed=is_consumed)

    def commit(self, session):
        assert all(arrival.is_accepted for arrival in session.messages), "a commit took a message that was not accepted"
        self.consumed += [arrival.number for arrival in session.messages]
        self.commits += 1
        session.messages = []

    def run_task(self, task):
        record, session = task.record, task.record.session
        if task.commits:
            self.commit(session)
            self.scheduler.committed(record, self.now)
        if task.limit:
            session.consumer = "open"
            taken, self.queue = self.queue[: task.limit], self.queue[task.limit :]
            arrivals = [
                SimpleNamespace(number=number, delivery_count=count, record=record, handed_over=False, is_accepted=False)
                for number, count in taken
            ]
            self.now += 0.001 if arrivals else 0.1
            self.demand -= len(arrivals)
            session.messages += arrivals
            self.unsettled += arrivals
            self.scheduler.polled(record, arrivals, self.now, timed_out=not arrivals)

    def finish(self, record):
        session = record.session
        if record.has_releases:
            self.queue = sorted(self.queue + [(arrival.number, arrival.delivery_count + 1) for arrival in session.messages])
            session.messages = []
        else:
            self.commit(session)
        session.consumer = None
        self.ledger.end_transaction(record, self.now)
        self.scheduler.finished(record)

    def close_consumer(self, record):
        record.session.consumer = None
        self.scheduler.consumer_changed(record)

    def open_session(self, _):
        self.ledger.add(Session(), self.now)
        self.scheduler.session_opened()

    @property
    def polling(self):
        return {record for record in self.ledger.records if record.poll}

    @property
    def groups(self):
        return sorted(len(record.session.messages) for record in self.ledger.records if record.session.messages)


def test_backlog_is_received_on_several_sessions_and_an_idle_queue_on_one():
    model = Model(200)
    model.request(8)
    model.settle(model.unsettled)
    model.request(8, steps=1)
    assert (model.scheduler.polls, len(model.ledger.records)) == (8, 8)
    assert all(task.commits and task.limit for _, _, task in model.operations)
    model.queue.clear()
    model.request(0)
    assert model.scheduler.polls == 1
    assert sum(record.session.consumer is not None for record in model.ledger.records) == 1


@pytest.mark.rule("TR-71.4")
@pytest.mark.parametrize(
    ("properties", "ordered", "polls"), [({"JMSXGroupID": "a"}, True, 1), ({"JMSXGroupID": "a"}, False, 8), ({}, True, 8)]
)
def test_group_that_the_broker_does_not_assign_ends_parallel_polls(properties, ordered, polls):
    ties = concurrent_ties(ordered=ordered)
    model = Model(200, ties=ties)
    for _ in range(2):
        model.request(8)
        model.settle(model.unsettled)
        model.request(0)
    ties.received(text_with(properties), model.now)  # between polls, as when read ahead has fetched on one consumer
    for _ in range(2):
        model.request(8, steps=1)
        assert model.scheduler.polls == polls
        model.request(0)
        model.settle(model.unsettled)


@pytest.mark.rule("TR-71.4")
def test_only_one_session_goes_on_filling_its_batch_after_an_unassigned_group():
    ties = concurrent_ties()
    model = Model(400, group_size=10, ties=ties)
    model.request(80)
    model.settle(model.unsettled)
    model.request(80, steps=1)
    assert model.scheduler.polls > 1
    ties.received(text_with({"JMSXGroupID": "a"}), model.now)
    for _ in range(len(model.operations)):
        model.queue = model.queue[:1] or [(400 + len(model.unsettled), 1)]  # so that each poll leaves room in its batch
        model.step()
    assert model.scheduler.polls == 1


@pytest.mark.parametrize(("reserves_groups", "is_unassigned"), [(False, True), (True, False)])
def test_group_is_unassigned_unless_the_broker_ties_it_to_a_consumer(reserves_groups, is_unassigned):
    ties = concurrent_ties(concurrency=2, reserves_groups=reserves_groups)
    ties.received(text_with({"JMSXGroupID": "a"}), 0.0)
    assert ties.has_unassigned_groups is is_unassigned


def test_empty_poll_frees_the_messages_that_are_reserved_for_busy_consumers():
    model = Model(3)
    model.request(4, steps=12)
    assert [arrival.record.session.consumer for arrival in model.unsettled] == ["open"] * 3
    model.request(0)
    assert [arrival.record.session.consumer for arrival in model.unsettled] == [None] * 3


def test_committing_session_polls_again_beside_a_waiting_poll():
    """The broker may reserve the next message of a group, or of an exclusive queue, for that session's consumer."""
    model = Model(1)
    model.request(8, steps=2)
    model.scheduler.slow_down()
    model.step()
    [arrival], [waiting] = model.unsettled, model.polling
    model.settle([arrival])
    model.plan()
    assert model.polling == {waiting, arrival.record}


def test_scarce_sessions_limit_those_in_use():
    model = Model(20)
    model.limits["max_in_use"] = 3
    model.request(8)
    assert (len(model.unsettled), len(model.ledger.records)) == (3, 3)


def test_batch_takes_one_session_and_one_commit():
    model = Model(200, group_size=50, keeps_order=True)
    for _ in range(4):
        model.request(50)
        assert model.groups == [50]
        model.settle(model.unsettled)
    model.request(0)
    assert (model.consumed, model.commits, len(model.ledger.records)) == (list(range(200)), 4, 1)


@pytest.mark.parametrize(("is_running", "groups"), [(False, [5]), (True, [2, 3])])
def test_group_grows_until_its_handler_starts(is_running, groups):
    model = Model(3, group_size=10, keeps_order=True)
    model.request(10, steps=5)
    model.unsettled[0].handed_over = is_running
    model.step()
    model.queue = [(3, 1), (4, 1)]
    model.request(0, steps=5)
    assert model.groups == groups


def test_growing_group_stays_within_its_size():
    model = Model(3, group_size=4, keeps_order=True)
    model.request(20, steps=5)
    assert model.groups == [3]
    model.queue = [(number, 1) for number in range(3, 8)]
    model.request(0)
    assert model.groups == [4, 4]


def test_members_of_a_rolled_back_group_return_singly_until_they_are_settled():
    model = Model(20, group_size=4, keeps_order=True)
    model.request(4)
    model.settle(model.unsettled[1:])
    model.settle(model.unsettled, is_consumed=False)
    model.request(4)
    assert ([(arrival.number, arrival.delivery_count) for arrival in model.unsettled], model.groups) == (
        [(number, 2) for number in range(4)],
        [1] * 4,
    )
    model.settle(model.unsettled)
    model.request(0)
    model.request(4)
    assert model.groups == [4]


def test_groups_resume_if_another_consumer_took_the_rolled_back_messages():
    model = Model(20, group_size=4, keeps_order=True)
    model.request(4)
    model.settle(model.unsettled, is_consumed=False)
    model.request(0)
    del model.queue[:4]
    model.now += REDELIVERY_TIMEOUT
    model.request(4)
    assert model.groups == [4]


def test_ordered_receiver_waits_for_a_rollback():
    model = Model(20, group_size=4, keeps_order=True)
    model.request(4)
    model.settle(model.unsettled[:1], is_consumed=False)
    model.request(4)
    assert [arrival.number for arrival in model.unsettled] == [1, 2, 3]


@pytest.mark.parametrize("seed", range(24))
def test_every_message_is_consumed_once_in_any_order_of_events(seed):
    random = Random(seed)
    model = Model(
        40,
        group_size=random.choice([1, 4]),
        keeps_order=random.random() < 0.3,
        prefetches=random.random() < 0.3,
        max_sessions=random.choice([1, 3, 100]),
    )
    model.request(8, steps=1)
    for _ in range(5000):
        if len(model.consumed) == 40:
            break
        if model.unsettled and (not model.operations or random.random() < 0.4):
            model.settle([random.choice(model.unsettled)], is_consumed=random.random() < 0.85)
            model.request(1, steps=1)
        else:
            model.step(random.randrange(len(model.operations)))
    assert sorted(model.consumed) == list(range(40))
    assert len(model.ledger.records) <= 16


def test_session_does_not_poll_while_its_consumer_closes():
    model = Model(1)
    [closing] = model.ledger.records
    closing.session.consumer = "open"
    model.scheduler.neglected()
    model.request(1, steps=1)
    assert (closing.must_close, model.polling) == (True, set())
    model.step()
    assert model.polling == {closing}


@pytest.mark.parametrize("keeps_order", [False, True])
def test_other_sessions_wait_for_a_closing_consumer_only_to_keep_the_order(keeps_order):
    model = Model(1, keeps_order=keeps_order)
    [closing] = model.ledger.records
    closing.session.consumer, closing.must_close = "open", True
    model.ledger.add(Session(), 0.0)
    model.request(1, steps=1)
    assert bool(model.polling) != keeps_order
