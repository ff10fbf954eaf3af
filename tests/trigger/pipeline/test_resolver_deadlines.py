"""Tests `resolver_timeout` for calls that wait for a free handler. TR-55."""

import asyncio
import threading

import pytest

from jmsclient import Message, Status, Worker
from jmsclient.history.memory import MemoryHistory
from jmsclient.trigger.pipeline.resolver_deadlines import ResolverDeadlines
from jmsclient.trigger.state.work_item import ResolverCall
from tests.support.recorded import named
from tests.support.waiting import TIMEOUT, wait_until

Q = "queue:///orders"


@pytest.fixture
def after_crash(backend, with_manual_clock):
    def after_crash(resolver):
        history = MemoryHistory()
        for id_ in "1234":
            history.claim(Q, id_, source="uuid", lease=0.0)
        backend.deliver(Q, [Message(id_, properties={"uuid": id_}) for id_ in "1234"], 2)
        worker = with_manual_clock(Worker(backend.url, history=history))

        @worker.trigger(Q, batch=4, batch_wait=5, resolver=resolver, error_destination="errors")
        def book(orders: list[str]): ...

        return worker

    return after_crash


def test_each_message_of_a_crashed_batch_gets_the_resolvers_answer(after_crash, clock, events):
    def slow(request):
        wait_until(lambda: len(named(events, "resolved")) == int(request.id) - 1)
        clock.advance(20)
        return Status.NEW

    with after_crash(slow) as worker:
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 4)
    assert not named(events, "resolver_timed_out")


def test_calls_behind_a_hanging_resolver_time_out_with_it_and_are_not_made(after_crash, backend, clock, events):
    asked, released = [], threading.Event()

    def hanging(request):
        asked.append(request.id)
        released.wait(TIMEOUT)

    with after_crash(hanging):
        wait_until(lambda: asked)
        clock.advance(31)
        wait_until(lambda: len(backend.waiting("errors")) == 4)
        released.set()
    assert (asked, len(named(events, "resolver_timed_out"))) == (["1"], 4)


def test_async_resolver_times_out_with_the_calls_behind_it(after_crash, backend, clock, events):
    asked, released = [], threading.Event()

    async def hanging(request):
        asked.append(request.id)
        await asyncio.to_thread(released.wait, TIMEOUT)

    with after_crash(hanging):
        wait_until(lambda: asked)
        clock.advance(31)
        wait_until(lambda: len(backend.waiting("errors")) == 4)
        released.set()
    assert (asked, len(named(events, "resolver_timed_out"))) == (["1"], 4)


def test_queued_call_outlasts_a_hanging_call_while_others_answer_and_any_handler_call(clock):
    def expired_after(seconds):
        clock.advance(seconds)
        return list(deadlines.expire(clock.monotonic()))

    deadlines = ResolverDeadlines(clock, 30)
    hanging, answering, queued = calls = [ResolverCall(None, None, clock.monotonic(), clock) for _ in range(3)]
    for call in calls:
        deadlines.add(call)
    hanging.begin()
    assert expired_after(20) == []
    deadlines.remove(answering)
    assert expired_after(20) == [hanging]
    deadlines.remove(hanging)
    assert expired_after(500) == []
    queued.begin()
    assert (expired_after(29), expired_after(2)) == ([], [queued])
