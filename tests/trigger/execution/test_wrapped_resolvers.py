"""Tests async resolvers and monitors that a plain decorator or a lambda hides. TR-55, TR-60."""

import asyncio
import functools
import threading

import pytest
from prometheus_client import CollectorRegistry, Histogram

from jmsclient import Status, TransientError, TriggerOptions, Worker
from jmsclient.trigger.execution import executor
from tests.support.recorded import named
from tests.support.waiting import TIMEOUT, wait_until

Q = "queue:///orders"


def logged(function):
    @functools.wraps(function)
    def call(*arguments):
        return function(*arguments)

    return call


class Lazy:
    """An awaitable that is no coroutine."""

    def __init__(self, coroutine):
        self.coroutine = coroutine

    def __await__(self):
        return self.coroutine.__await__()


WRAPPERS = {
    "wraps": logged,
    "stacked": lambda function: logged(logged(function)),
    "partial": lambda function: functools.partial(logged(function)),
    "closure": lambda function: lambda request: function(request),
    "prometheus": lambda function: Histogram("seconds", "", registry=CollectorRegistry()).time()(function),
    "awaitable": lambda function: lambda request: Lazy(function(request)),
    "own loop": lambda function: functools.wraps(function)(lambda request: asyncio.run(function(request))),
}


async def is_new(request):
    await asyncio.sleep(0)
    return Status.NEW


def worker_with(backend, resolver, handled, *, is_async=False, **settings):
    async def book(body: str):
        handled.append(body)

    def book_plainly(body: str):
        handled.append(body)

    worker = Worker(backend.url, history=None)
    worker.trigger(Q, resolver=resolver, in_doubt="acknowledge", **settings)(book if is_async else book_plainly)
    backend.deliver(Q, "tea", delivery_count=2)
    return worker


@pytest.mark.rule("TR-55")
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.slow_except(4)
def test_wrapped_async_resolver_decides(backend, wrapper, is_async):
    handled = []
    with worker_with(backend, WRAPPERS[wrapper](is_new), handled, is_async=is_async):
        wait_until(lambda: backend.settlements)
    assert handled == ["tea"]


@pytest.mark.parametrize("is_async", [False, True])
def test_lambda_runs_on_the_handlers_loop_or_the_error_names_partial(backend, caplog, is_async):
    handled = []
    with worker_with(backend, lambda request: is_new(request), handled, is_async=is_async):
        wait_until(lambda: backend.settlements)
    assert (handled, "functools.partial" in caplog.text) == ((["tea"], False) if is_async else ([], True))


def test_error_of_a_wrapped_resolver_is_reported(backend, caplog):
    @logged
    async def failing(request):
        raise LookupError("no ledger")

    with worker_with(backend, failing, []):
        wait_until(lambda: backend.settlements)
    assert "the resolver raised LookupError: no ledger" in caplog.text


def hanging(asked, cancelled):
    @logged
    async def resolver(request):
        if request.message.text == "tea":
            asked.set()
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.set()
        return Status.NEW

    return resolver


@pytest.mark.rule("TR-55")
def test_hung_wrapped_resolver_is_cancelled_and_the_next_message_runs(backend, events, monkeypatch):
    monkeypatch.setattr(executor, "CLEANUP_TIMEOUT", 0.1)
    handled, cancelled = [], threading.Event()
    with worker_with(backend, hanging(threading.Event(), cancelled), handled, options=TriggerOptions(resolver_timeout=0.05)):
        assert cancelled.wait(TIMEOUT)
        backend.deliver(Q, "milk")
        wait_until(lambda: handled == ["milk"])
    assert len(named(events, "resolver_timed_out") + named(events, "resolver_failed")) == 1


def test_stop_cancels_a_wrapped_resolver_on_the_applications_loop_and_keeps_its_message(backend, events):
    asked, cancelled = threading.Event(), threading.Event()

    async def main():
        async with (worker := worker_with(backend, hanging(asked, cancelled), [])):
            await asyncio.to_thread(asked.wait, TIMEOUT)
            worker.request_stop(0)
        assert cancelled.is_set()

    asyncio.run(main())
    assert (len(backend.waiting(Q)), named(events, "resolver_failed")) == (1, [])


@pytest.mark.rule("TR-60")
def test_monitor_that_returns_a_coroutine_has_failed(backend, events):
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, on_retry_failure="suspend", monitor=lambda: is_new(None), options=TriggerOptions(monitor_interval=0.01))
    def book(body: str):
        raise TransientError("the ledger is closed")

    with worker:
        backend.deliver(Q, "tea")
        wait_until(lambda: len(named(events, "monitor_failed")) >= 2)
    assert "use a blocking client" in named(events, "monitor_failed")[0].text
    assert not named(events, "resumed")
