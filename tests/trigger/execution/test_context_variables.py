"""Every call of application code gets its own copy of the application's context variables."""

import asyncio
import contextvars
import functools
import threading
from contextlib import asynccontextmanager, contextmanager

import pytest

from jmsclient import Delivery, Message, Middleware, Retry, Status, TransientError, TriggerOptions, Worker
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-72")
CUSTOMER = contextvars.ContextVar("customer", default="unset")
Q = "queue:///orders"


@pytest.fixture
def seen():
    return []


@pytest.fixture
def visit(seen):
    """Return a function that records the variable's value and then changes it."""

    def visit():
        seen.append(CUSTOMER.get())
        CUSTOMER.set("leaked")

    return visit


def start(worker):
    """Start the worker in a context in which the variable is "application"."""
    context = contextvars.copy_context()
    context.run(CUSTOMER.set, "application")
    context.run(worker.start)


@pytest.mark.parametrize("form", ["plain", "delivery", "async", "decorated"])
@pytest.mark.parametrize(
    "settings",
    [{}, {"concurrency": 3}, {"timeout": 60}, {"transacted": True}, {"options": TriggerOptions(own_loop=True)}],
    ids=lambda settings: next(iter(settings), "serial"),
)
@pytest.mark.slow_except(4)
def test_handler_sees_the_applications_value_and_no_other_calls(jms, seen, visit, form, settings):
    def with_delivery(delivery: Delivery):
        visit()

    async def asynchronous():
        visit()

    decorated = functools.wraps(asynchronous)(lambda: asynchronous())
    worker = Worker()
    worker.trigger(Q, **settings)({"plain": visit, "delivery": with_delivery, "async": asynchronous, "decorated": decorated}[form])
    jms.isolate(worker)
    start(worker)
    for _ in range(30):
        jms.send(Q, "x")
    jms.settled()
    worker.stop()
    assert seen == ["application"] * 30


@pytest.mark.parametrize("role", ["batch", "middleware", "id_from", "order_by", "body_check", "activation", "set"])
def test_other_calls_get_a_copy_too(jms, seen, visit, role):
    def key(message: Message):
        visit()
        return message.body

    def book_all(bodies: list[str]):
        visit()

    class Layer(Middleware):
        @contextmanager
        def around_handler(self, call):
            visit()
            yield

    worker = Worker(history="sqlite:history.db")
    if role in ("activation", "set"):
        worker.join([Q, "other"], "xor", key if role == "activation" else "order")(visit if role == "set" else lambda: None)
    elif role == "batch":
        worker.trigger(Q, batch=2)(book_all)
    else:
        settings = {
            "middleware": {"middleware": [Layer()]},
            "body_check": {"options": TriggerOptions(body_check=key)},
        }
        worker.trigger(Q, **settings.get(role, {role: key}))(lambda: None)
    jms.isolate(worker)
    start(worker)
    for body in "abc":
        jms.send(Q, body, properties={"order": body})
        jms.settled()
    worker.stop()
    assert seen == ["application"] * 3


@pytest.mark.parametrize("is_async", [False, True])
def test_resolver_gets_a_copy(backend, seen, visit, is_async):
    def resolve(request):
        visit()
        return Status.NEW

    async def resolve_async(request):
        return resolve(request)

    worker = Worker(backend.url)
    worker.trigger(Q, resolver=resolve_async if is_async else resolve)(visit)
    start(worker)
    backend.deliver(Q, ["a", "b"], delivery_count=2)
    wait_until(lambda: len(backend.settlements) == 2)
    worker.stop()
    assert seen == ["application"] * 4


def test_monitor_gets_a_copy(backend, seen, visit):
    worker = Worker(backend.url)

    @worker.trigger(Q, retry=Retry(0), on_retry_failure="suspend", monitor=visit, options=TriggerOptions(monitor_interval=0.01))
    def book():
        raise TransientError("busy")

    start(worker)
    backend.deliver(Q, "x")
    wait_until(lambda: len(seen) > 1)
    worker.stop()
    assert set(seen) == {"application"}


def test_handler_sees_the_value_that_its_middleware_set_and_keeps_its_thread_locals(jms, seen):
    local = threading.local()

    class Layer(Middleware):
        @contextmanager
        def around_handler(self, call):
            CUSTOMER.set(call.messages[0].body)
            yield

    worker = Worker(middleware=[Layer()])

    @worker.trigger(Q)
    def book():
        local.calls = getattr(local, "calls", 0) + 1
        seen.append((CUSTOMER.get(), local.calls))

    jms.run(worker)
    for body in "ab":
        jms.send(Q, body)
    jms.settled()
    assert seen == [("a", 1), ("b", 2)]


@pytest.mark.parametrize("hosted", [False, True])
@pytest.mark.parametrize("lifespan", [None, "plain", "async"])
def test_handlers_see_the_variables_of_the_start_and_of_the_lifespan(jms, seen, visit, hosted, lifespan):
    @contextmanager
    def plain(worker):
        CUSTOMER.set(f"{CUSTOMER.get()} and lifespan")
        yield

    @asynccontextmanager
    async def asynchronous(worker):
        with plain(worker):
            yield

    async def book():
        visit()

    def send():
        for queue in "abab":
            jms.send(queue, "x")
        jms.settled()

    async def application():
        CUSTOMER.set("application")
        async with worker:
            CUSTOMER.set("later")
            await asyncio.to_thread(send)

    worker = Worker(lifespan={"plain": plain, "async": asynchronous}.get(lifespan))
    worker.trigger("a")(visit)
    worker.trigger("b")(book)
    jms.isolate(worker)
    if hosted:
        asyncio.run(application())
    else:
        start(worker)
        send()
        worker.stop()
    assert seen == ["application and lifespan" if lifespan else "application"] * 4


DJANGO = """
import queue, sys, threading
import django
from django.conf import settings

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1], "CONN_MAX_AGE": None}},
    CACHES={"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}, "unused": {"BACKEND": "not.installed"}},
    JMSCLIENT={"URL": "embedded:", "HISTORY": None, "RELAY": False},
    TIME_ZONE="UTC",
)
django.setup()
from django.core.cache import caches
from django.db import connection
from django.utils import timezone, translation
from jmsclient import Worker, connect
from jmsclient.contrib.django.worker import DjangoWorker

def book():
    connection.ensure_connection()
    locale = translation.get_language(), timezone.get_current_timezone_name()
    translation.activate("de")
    timezone.activate(timezone.get_fixed_timezone(60))
    calls.put((locale, threading.current_thread(), caches["default"], connection.connection))

for worker in (Worker("embedded:"), DjangoWorker(discover=False)):
    calls, own_cache = queue.Queue(), caches["default"]
    worker.trigger("a")(book)
    worker.trigger("b", timeout=60)(book)
    with worker, connect("embedded:") as broker:
        for name in "ab" * 3:
            broker.send(name, "x")
        locales, threads, clients, databases = map(set, zip(*[calls.get(timeout=30) for _ in range(6)]))
    print(*locales, len(threads), len(clients - {own_cache}), len(databases))
"""


@pytest.mark.slow
def test_django_reuses_connections_per_thread_but_not_language_and_time_zone(tmp_path):
    pytest.importorskip("django")
    result = run_python("-c", DJANGO, str(tmp_path / "db"))
    assert result.stdout == "('en-us', 'UTC') 2 2 2\n" * 2, result.stderr
