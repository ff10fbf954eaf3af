"""Handler threads start on demand and end when they are idle."""

import threading
from collections import deque
from types import SimpleNamespace

import pytest

from jmsclient.trigger.execution import threads as module
from jmsclient.trigger.execution.threads import HandlerThreads
from tests.support.waiting import wait_until


def running():
    return sorted(thread.name for thread in threading.enumerate() if thread.name.startswith("jmsclient-on-demand-"))


@pytest.fixture
def done():
    return threading.Semaphore(0)


@pytest.fixture
def threads(done):
    threads = HandlerThreads("on-demand", 3, SimpleNamespace(execute=lambda call: call()), deque(), done.release)
    yield threads
    threads.stop(30)
    assert running() == []


def test_threads_start_on_demand_up_to_the_limit(threads, done):
    assert running() == []
    threads.start([threading.Barrier(3, timeout=30).wait] * 9)
    assert all(done.acquire(timeout=30) for _ in range(9))
    assert running() == [f"jmsclient-on-demand-handler-{number}" for number in (1, 2, 3)]


def test_idle_threads_end_and_no_work_is_missed(threads, done, monkeypatch):
    monkeypatch.setattr(module, "IDLE_TIMEOUT", 0.0001)
    for _ in range(200):
        threads.start([threading.Barrier(3, timeout=30).wait] * 3)
        assert all(done.acquire(timeout=30) for _ in range(3))
    wait_until(lambda: not running())


def test_existing_threads_do_the_work_if_thread_start_fails(threads, done, monkeypatch):
    gate = threading.Event()
    threads.start([gate.wait])

    def refuse(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    threads.start([lambda: None] * 5)
    gate.set()
    assert all(done.acquire(timeout=30) for _ in range(6))
