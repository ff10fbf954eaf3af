"""What a stopping trigger starts under DELIVER_CURRENT, and how much it reads ahead (RA-16, RA-9)."""

import asyncio
import threading
from dataclasses import replace

import pytest

from jmsclient import Message, Retry, TransientError, Worker
from jmsclient.buffer.intake import Intake
from jmsclient.history import Claim, Decide, Park, State, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.unreadable import envelope_of
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("RA-16")
Q = "queue:///prices"
CURRENT = f"{Q}?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_CURRENT"
TEXTS = [str(number) for number in range(12)]


@pytest.fixture(params=[True, False], ids=["free_release", "counted_release"])
def broker(request):
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, release_without_count=request.param)) as scripted:
        yield scripted


class Handlers:
    """Handlers that record their messages, and block until `proceed` is set."""

    def __init__(self):
        self.calls, self.proceed = [], threading.Event()

    def plain(self, message: Message):
        self.batch([message])

    def batch(self, messages: list[Message]):
        self.calls.append([message.text for message in messages])
        self.proceed.wait(TIMEOUT)

    async def awaiting(self, message: Message):
        await asyncio.to_thread(self.plain, message)

    @property
    def texts(self):
        return [text for call in self.calls for text in call]


@pytest.mark.parametrize(
    ("handler", "settings"),
    [
        ("plain", {}),
        ("plain", {"concurrency": 3}),
        ("plain", {"micro_batch": 4}),
        ("plain", {"concurrency": 2, "micro_batch": 3}),
        ("plain", {"concurrency": 3, "order_by": lambda message: str(int(message.text) % 3)}),
        ("batch", {"batch": 3}),
        ("awaiting", {"concurrency": 2, "micro_batch": 3}),
    ],
)
@pytest.mark.parametrize("has_history", [False, True])
@pytest.mark.usefixtures("fixed_read_ahead")
@pytest.mark.slow_except(6)
def test_no_non_persistent_message_starts_after_the_stop_request(broker, events, handler, settings, has_history):
    handlers, history = Handlers(), MemoryHistory()
    worker = Worker(broker.url, history=history if has_history else None)
    worker.trigger(CURRENT, name="t", non_persistent="read_ahead", **settings)(getattr(handlers, handler))
    with worker:
        broker.deliver(Q, TEXTS, persistent=False)
        broker.deliver(Q, "99")
        wait_until(lambda: len(handlers.calls) == settings.get("concurrency", 1) and worker.triggers["t"].buffer["fetched"] == 13)
        started = handlers.texts
        worker.request_stop()
        handlers.proceed.set()
        (report,) = worker.stop().triggers
    assert handlers.texts in (started, [*started, "99"])
    assert report.released == ("99" not in handlers.texts)
    assert (report.discarded, report.unfinished, report.cut_short) == (len(TEXTS) - len(started), 0, False)
    assert sum(len(event.fields["message_ids"]) for event in events if event.name == "discarded") == report.discarded
    assert not history.statistics().get(State.PROCESSING.value)


def test_batch_that_is_claimed_at_the_stop_request_runs_only_its_persistent_messages(broker):
    class StoppingHistory(MemoryHistory):
        def exchange(self, commands):
            if worker.triggers and worker.triggers["t"].buffer["held"] == 3:
                worker.request_stop()
            return super().exchange(commands)

    handlers, worker = Handlers(), Worker(broker.url, history=StoppingHistory())
    handlers.proceed.set()
    worker.trigger(CURRENT, name="t", non_persistent="read_ahead", batch=3, batch_wait=TIMEOUT)(handlers.batch)
    with worker:
        for text in "123":
            broker.deliver(Q, text, persistent=text == "2")
        wait_until(lambda: handlers.calls)
        (report,) = worker.stop().triggers
    assert (handlers.calls, report.discarded, report.unfinished) == ([["2"]], 2, 0)


@pytest.mark.parametrize("is_waiting", [True, False])
def test_stop_discards_a_message_that_waits_for_a_retry_and_stores_one_that_fails_later(broker, tmp_path, events, is_waiting):
    handlers, worker = Handlers(), Worker(broker.url, history=f"sqlite:{tmp_path}/history.db")

    @worker.trigger(CURRENT, name="t", non_persistent="read_ahead", retry=Retry(3, first=600, ceiling=600))
    def store(message: Message):
        handlers.plain(message)
        if not message.persistent:
            raise TransientError

    with worker:
        broker.deliver(Q, "1", persistent=False)
        broker.deliver(Q, "2")
        wait_until(lambda: handlers.calls and worker.triggers["t"].buffer["fetched"] == 2)
        if is_waiting:
            handlers.proceed.set()
            wait_until(lambda: worker.triggers["t"].pipeline._parts.in_flight.awaiting_retry)
        worker.request_stop()
        handlers.proceed.set()
        (report,) = worker.stop().triggers
    parked = [event for event in events if event.name == "parked"]
    assert (handlers.texts.count("1"), report.discarded, len(parked)) == (1, is_waiting, not is_waiting)
    assert report.released == ("2" not in handlers.texts)


@pytest.mark.usefixtures("fixed_read_ahead")
def test_stop_discards_non_persistent_messages_that_a_backend_keeps(broker, monkeypatch):
    delivered = Intake.delivered

    def keep_all(intake, batch):  # as a Java client does with a mixed batch
        for arrival in batch:
            arrival.persistent = True
        delivered(intake, batch)

    monkeypatch.setattr(Intake, "delivered", keep_all)
    handlers, worker = Handlers(), Worker(broker.url, history=None)
    worker.trigger(CURRENT, name="t")(handlers.plain)
    with worker:
        broker.deliver(Q, TEXTS, persistent=False)
        wait_until(lambda: handlers.calls and worker.triggers["t"].buffer["fetched"] == len(TEXTS))
        worker.request_stop()
        handlers.proceed.set()
        (report,) = worker.stop().triggers
    assert (handlers.texts, report.discarded, report.released) == (["0"], len(TEXTS) - 1, 0)
    assert broker.waiting(Q) == []


@pytest.mark.usefixtures("fixed_read_ahead")
def test_suspension_discards_nothing(broker):
    handlers, worker = Handlers(), Worker(broker.url, history=None)
    worker.trigger(CURRENT, name="t")(handlers.plain)
    with worker:
        broker.deliver(Q, TEXTS, persistent=False)
        trigger = worker.triggers["t"]
        wait_until(lambda: handlers.calls and trigger.buffer["fetched"] == len(TEXTS))
        trigger.suspend()
        handlers.proceed.set()
        wait_until(lambda: trigger.state == "suspended" and trigger.counters["completed"])
        trigger.resume()
        wait_until(lambda: handlers.texts == TEXTS)


def test_decided_message_that_is_claimed_at_the_stop_request_runs(broker, tmp_path):
    handlers, worker = Handlers(), Worker(broker.url, history=(history := open_history(f"sqlite:{tmp_path}/history.db")))
    exchange, key = history.exchange, {"trigger": "t", "id": "1", "source": "uuid", "token": ""}
    envelope = envelope_of(PlainContent(kind=MessageKind.TEXT, body="1", persistent=False))
    exchange([Park(**key, reason="abandoned", envelope=envelope), Decide(**key, decision="new", by="test")])

    def stop_at_claim(commands):
        if any(isinstance(command, Claim) for command in commands):
            worker.request_stop()
        return exchange(commands)

    history.exchange = stop_at_claim
    handlers.proceed.set()
    worker.trigger(CURRENT, name="t", non_persistent="read_ahead")(handlers.plain)
    with history, worker:
        wait_until(lambda: handlers.texts == ["1"])


def test_trigger_without_read_ahead_discards_nothing(broker):
    handlers, worker = Handlers(), Worker(broker.url, history=MemoryHistory())  # the history turns read ahead off
    worker.trigger(CURRENT, name="t", prefetch=20)(handlers.plain)
    with worker:
        broker.deliver(Q, TEXTS, persistent=False)
        wait_until(lambda: handlers.calls and worker.triggers["t"].buffer["fetched"] == len(TEXTS))
        worker.request_stop()
        handlers.proceed.set()
        (report,) = worker.stop().triggers
    assert (report.discarded, len(handlers.texts) + report.released) == (0, len(TEXTS))


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize("settings", [{}, {"concurrency": 4}, {"concurrency": 4, "order_by": lambda message: "same"}])
def test_slow_trigger_takes_only_a_few_seconds_of_work(backend, clock, with_manual_clock, settings):
    worker, buffered = with_manual_clock(Worker(backend.url, history=None)), []

    @worker.trigger(f"{Q}?readAheadAllowed=YES", name="t", **settings)
    def store(price: str):
        buffered.append(worker.triggers["t"].buffer["buffered"])
        clock.advance(0.25)

    with worker:
        backend.deliver(Q, ["1"] * 200, persistent=False)
        wait_until(lambda: len(buffered) == 200)
    assert 1 < max(buffered) <= 25


@pytest.mark.rule("RA-9")
def test_quick_trigger_reaches_the_whole_buffer(backend, with_manual_clock):
    worker, handlers = with_manual_clock(Worker(backend.url, history=None)), Handlers()

    @worker.trigger(f"{Q}?readAheadAllowed=YES", name="t")
    def store(message: Message):
        if message.text == "slow":
            handlers.plain(message)

    with worker:
        backend.deliver(Q, ["1"] * 1100 + ["slow"] + ["1"] * 1100, persistent=False)
        wait_until(lambda: handlers.calls and worker.triggers["t"].buffer["buffered"] >= 740)
        assert worker.triggers["t"].buffer["requests_sent"] < 100
        handlers.proceed.set()


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize(
    ("source", "settings", "size", "is_paced"),
    [
        (f"{Q}?readAheadAllowed=YES", {}, None, True),
        (f"{Q}?readAheadAllowed=YES", {}, "1000", False),
        (CURRENT, {}, None, True),
        (CURRENT, {}, "1000", False),
        ("topic:///prices?readAheadAllowed=YES", {}, None, False),
        ("topic:///prices?readAheadAllowed=YES", {"subscription": "shop"}, None, True),
    ],
)
def test_only_a_default_buffer_whose_backlog_can_wait_is_paced(tmp_path, monkeypatch, source, settings, size, is_paced):
    if size:
        (file := tmp_path / "jmsclient.toml").write_text(f'[destinations.prices]\nname = "P.1"\nread_ahead_messages = {size}')
        monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
    worker = Worker("embedded:?private=yes", history=None)
    worker.trigger(source, name="t", **settings)(Handlers().plain)
    with worker:
        wait_until(lambda: worker.triggers["t"].buffer["granted"])
        assert (worker.triggers["t"].buffer["granted"] < (12 if source == CURRENT else 10)) == is_paced


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize("source", [f"{Q}?readAheadAllowed=YES", CURRENT])
def test_buffer_shrinks_after_a_quick_handler_has_become_slow(backend, clock, with_manual_clock, source):
    worker, buffered = with_manual_clock(Worker(backend.url, history=None)), []

    @worker.trigger(source, name="t")
    def store(price: str):
        buffered.append(worker.triggers["t"].buffer["buffered"])
        if price == "slow":
            clock.advance(0.25)

    with worker:
        backend.deliver(Q, ["quick"] * 60 + ["slow"] * 200, persistent=False)
        wait_until(lambda: len(buffered) == 260)
    assert max(buffered[:80]) > 30
    assert max(buffered[160:]) <= 11


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize(("source", "run_length"), [(f"{Q}?readAheadAllowed=YES", 15), (CURRENT, 60)])
def test_keys_that_arrive_in_runs_run_side_by_side(backend, source, run_length):
    handlers, worker = Handlers(), Worker(backend.url, history=None)
    worker.trigger(source, name="t", concurrency=4, order_by=lambda message: message.text)(handlers.plain)
    with worker:
        worker.triggers["t"].pipeline.durations.append(0.25)
        backend.deliver(Q, sorted("abcd" * run_length), persistent=False)
        wait_until(lambda: sorted(handlers.texts) == list("abcd"))
        handlers.proceed.set()
