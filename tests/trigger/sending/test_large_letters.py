"""A large dead letter that keeps ending the connection is sent apart, and is then parked or held."""

import threading

import pytest

from jmsclient import ConnectionLostError, Message, Queue, ResourceAllocationError, Worker, WorkerOptions
from jmsclient.history import open_history
from jmsclient.jms.sending.apart import APART_INTERVAL
from jmsclient.message import MessageKind, PlainContent
from jmsclient.trigger.policies import dead_lettering
from jmsclient.trigger.state.effects import Wait
from jmsclient.trigger.state.oversized_letters import LargeLetter
from tests.support.frame_limit import TOO_LARGE, LimitedBackend
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-45")


@pytest.fixture
def backend(monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.state.oversized_letters._losses", {})  # the whole process shares the counts
    with LimitedBackend(monkeypatch) as limited:
        yield limited


@pytest.fixture
def tick_until(clock):
    return lambda condition: wait_until(lambda: condition() or clock.advance(0.5))


@pytest.fixture
def start(backend, tick_until, with_manual_clock):
    """Start a worker whose handler fails for all but "good", and return the names that it has handled."""
    workers, runs, options = [], [], WorkerOptions(client_id="shop")

    def wait_until_stopped(worker):
        (stopping := threading.Thread(target=worker.stop)).start()
        tick_until(lambda: not stopping.is_alive())

    def start(history, *, size=TOO_LARGE, **headers):
        workers.append(worker := with_manual_clock(Worker(backend.shared_url, name="shop", history=history, options=options)))

        @worker.trigger("Q", name="book", error_destination="failed")
        def book(message: Message):
            runs.append(message.text.strip())
            if message.text != "good":
                raise ValueError("not an order")

        backend.deliver("Q", PlainContent(kind=MessageKind.TEXT, body="X".ljust(size), **{"persistent": True, **headers}))
        worker.start()
        return runs

    start.stop = lambda: wait_until_stopped(workers[0])
    yield start
    start.stop()


@pytest.mark.parametrize("is_written", [True, False])
def test_letter_is_parked_after_it_has_ended_two_connections_of_its_own(start, backend, tick_until, tmp_path, is_written):
    backend.is_written = is_written
    runs = start(url := f"sqlite:{tmp_path / 'history.db'}")
    backend.deliver("Q", "good")
    tick_until(lambda: "good" in runs and not backend.waiting("Q") and not backend.unsettled("Q"))
    assert backend.losses == ["shared", "shared", "own", "own"]
    with open_history(url, namespace="shop") as history:
        assert len(list(history.scan_parked("book"))) == 1


@pytest.mark.parametrize("history", [None, "memory:"])
def test_held_letter_delays_no_other_and_arrives_once_after_the_limit_is_raised(start, backend, tick_until, clock, history):
    runs = start(history)
    backend.deliver("Q", "good")
    tick_until(lambda: "good" in runs and backend.losses.count("own") > 4)
    assert backend.losses.count("shared") == 2
    backend.lose_link()  # the broker restarts
    backend.limit = 2 * TOO_LARGE
    tick_until(lambda: backend.names("failed") and not backend.waiting("Q") and not backend.unsettled("Q"))
    end = clock.monotonic() + 2 * APART_INTERVAL
    tick_until(lambda: clock.monotonic() > end)
    assert backend.names("failed") == ["X"]


@pytest.mark.parametrize("is_durable", [False, True])
def test_letter_does_not_go_to_the_default_queue_when_the_network_heals(start, backend, tick_until, tmp_path, is_durable):
    def heal_after_four_losses():
        if len(backend.losses) == 4:
            backend.limit = 2 * TOO_LARGE

    backend.before_own_send, backend.default_queue = heal_after_four_losses, Queue("DLQ")
    runs = start(f"sqlite:{tmp_path / 'history.db'}" if is_durable else None)
    tick_until(lambda: runs and not backend.waiting("Q") and not backend.unsettled("Q"))
    assert (backend.names("DLQ"), backend.names("failed")) == ([], [] if is_durable else ["X"])


def test_held_letter_is_retried_every_few_seconds(start, backend, tick_until, monkeypatch):
    delays = []
    monkeypatch.setattr(dead_lettering, "Wait", lambda seconds, **options: delays.append(seconds) or Wait(seconds, **options))
    start(None)
    tick_until(lambda: backend.losses.count("own") > 6)
    assert max(delays[3:]) == APART_INTERVAL


@pytest.mark.parametrize("case", ["non-persistent", "expiring", "non-durable source", "taken", "full queue"])
@pytest.mark.slow_except(2)
def test_held_letter_that_the_broker_may_have_lost_is_not_given_up(start, backend, tick_until, clock, monkeypatch, case):
    if case == "non-durable source":
        monkeypatch.setattr(dead_lettering, "TemporaryQueue", dead_lettering.Queue)
    elif case == "taken":
        monkeypatch.setattr(dead_lettering.WorkItem, "has_left_broker", True)
    elif case == "full queue":
        backend.refuse_sends(ResourceAllocationError("full"))
        backend.limit = 2 * TOO_LARGE
    start(None, persistent=case != "non-persistent", expiration=clock.wall() + 3600 if case == "expiring" else None)
    tick_until(lambda: len(backend.attempts) > 5)
    assert (case == "full queue") == (not backend.own_connections)
    backend.refuse_connect(ConnectionLostError("restarting"))
    backend.lose_link()
    backend._state.queues.drop("queue:///Q")
    end = clock.monotonic() + 10
    tick_until(lambda: clock.monotonic() > end)
    backend.refuse_connect(None)
    backend.refuse_sends(None)
    backend.limit = 2 * TOO_LARGE
    tick_until(lambda: backend.names("failed"))


def test_failure_to_connect_does_not_count(start, backend, tick_until, tmp_path):
    def refuse():
        raise ConnectionLostError("too many connections")

    backend.before_own_connect = refuse
    start(f"sqlite:{tmp_path / 'history.db'}")
    tick_until(lambda: len(backend.losses) > 4)
    backend.limit = 2 * TOO_LARGE
    tick_until(lambda: backend.names("failed"))
    assert set(backend.losses) == {"shared"}


def test_lost_sender_on_a_live_connection_does_not_count(start, backend, tick_until, tmp_path):
    def detach():
        raise ConnectionLostError("the queue's node is down")

    backend.before_own_send = detach
    start(f"sqlite:{tmp_path / 'history.db'}")
    tick_until(lambda: len(backend.own_connections) > 2)
    backend.limit, backend.before_own_send = 2 * TOO_LARGE, lambda: None
    tick_until(lambda: backend.names("failed"))
    assert backend.losses == ["shared", "shared"]


def test_deliveries_share_their_counts_although_their_ids_differ():
    def letter(message_id, filler):
        content = PlainContent(kind=MessageKind.TEXT, body="order", message_id=message_id, properties={"filler": filler})
        return LargeLetter(content, content.size)

    for message_id in ("ID:1", "ID:2"):
        letter(message_id, "x" * 70_000).record_shared_loss()
    assert not letter("ID:1", "x" * 40_000).goes_apart
    assert letter("ID:3", "x" * 70_000).goes_apart
    letter("ID:3", "x" * 70_000).forget()
    assert not letter("ID:3", "x" * 70_000).goes_apart


def test_stop_ends_an_attempt(start, backend, tick_until, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.sending.large_letters.SEND_TIMEOUT", 10_000)
    start(None)
    backend.hold_confirmations()
    tick_until(lambda: "own" in backend.losses)
    backend.limit = 2 * TOO_LARGE
    tick_until(lambda: backend.names("failed"))
    start.stop()
    wait_until(lambda: not any(connection.unconfirmed for connection in backend.own_connections))


def test_small_letter_is_never_sent_apart(start, backend, tick_until, tmp_path):
    backend.limit = 0
    start(f"sqlite:{tmp_path / 'history.db'}", size=0)
    tick_until(lambda: len(backend.losses) > 4)
    backend.limit = TOO_LARGE
    tick_until(lambda: backend.names("failed"))
    assert not backend.own_connections
