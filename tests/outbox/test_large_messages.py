"""A large message that keeps ending the connection is sent apart and named, and is never refused."""

import threading
from contextlib import closing
from uuid import uuid4

import pytest

from jmsclient import ConnectionLostError, InvalidDestinationError, Queue, ResourceAllocationError
from jmsclient.history import Complete
from jmsclient.history.outbox import OutboxQueue
from jmsclient.jms.sending.apart import APART_INTERVAL
from jmsclient.message.commit_groups import GroupedContent
from jmsclient.operations.blocking_messages import blocking_messages, set_aside
from jmsclient.outbox.records import new_content, to_record
from jmsclient.outbox.relay import RETRY_INTERVAL, Relay
from jmsclient.testing import ManualClock
from jmsclient.testing.scripted.transport import ScriptedTransport
from jmsclient.transport.reconnect.transport import open_transport
from jmsclient.transport.registry import parse_failover_urls
from tests.support.frame_limit import LARGE, TOO_LARGE, LimitedBackend
from tests.support.history import SHARED
from tests.support.waiting import TIMEOUT, run_while_ticking, wait_until

pytestmark = [pytest.mark.rule("TR-82"), pytest.mark.parametrize("history", SHARED, indirect=True)]
QUEUE = OutboxQueue("book", "queue:///orders")


class Shop:
    """An outbox and a relay whose rounds the test runs."""

    def __init__(self, backend, history):
        self.backend, self.history, self.store, self.clock = backend, history, history.outbox, ManualClock()
        self.transport = open_transport(
            parse_failover_urls(backend.shared_url, client_id="shop", clock=self.clock), self, deadline=None, timeout=None
        )
        self.relays = []
        self.relay = self.new_relay()

    def new_relay(self):
        self.relays.append(Relay(self.store, self.transport, QUEUE.trigger, clock=self.clock))
        return self.relays[-1]

    def add(self, names, queue="orders"):
        """Store messages. A name with "X" is too large, one with "L" is large, and those that start with "g" are a commit group."""
        records = []
        for name in names.split():
            body = name.ljust(TOO_LARGE if "X" in name else LARGE if "L" in name else 0)
            content = new_content(Queue(queue), body, {"properties": {"uuid": name}})
            records.append(to_record(Queue(queue), GroupedContent(content, "group") if name[0] == "g" else content, None))
        self.history.exchange([Complete(trigger=QUEUE.trigger, id=uuid4().hex, token="token", outgoing=records)])

    def run(self, rounds, interval=APART_INTERVAL):
        for _ in range(rounds):
            self.relay._run_round()
            wait_until(lambda: self.clock.advance(1e-4) or (self.transport.present and self.transport.present.failure is None))
            self.clock.advance(interval)

    def close(self):
        for relay in self.relays:
            relay._resources.close()
        self.transport.close(None)


@pytest.fixture
def backend(monkeypatch):
    with LimitedBackend(monkeypatch) as limited:
        yield limited


@pytest.fixture
def shop(backend, history):
    history.outbox.prepare()
    with closing(Shop(backend, history)) as opened:
        yield opened


def named(events):
    return [event for event in events if event.name == "outbox_blocked"]


def test_message_ends_the_shared_connection_twice_and_is_then_named(shop, backend, events):
    shop.add("a X b")
    shop.run(3)
    assert not named(events)
    shop.run(3)
    assert backend.attempts == [("shared", "a X b")] * 2 + [("shared", "a")] + [("own", "X")] * 3
    size = len(shop.store.peek(QUEUE)[0][2])
    (warning,) = named(events)
    assert list(warning.fields["ids"]) == ["X"]
    assert f"{size} bytes" in warning.text
    assert f"(first message: X): the connection keeps being lost; a message of {size} bytes" in shop.relay.send_standstill.cause
    assert [(backlog.waiting, backlog.refused) for backlog in shop.store.backlog(QUEUE.trigger)] == [(2, 0)]


def test_send_that_seems_unwritten_is_counted_and_not_repeated(shop, backend):
    backend.is_written = False
    shop.add("X")
    run_while_ticking(shop.clock, lambda: shop.run(4))
    assert backend.losses == ["shared", "shared", "own", "own"]


def test_retry_interval_does_not_grow_and_small_messages_stay_on_the_shared_connection(shop, backend):
    shop.add("X b L")
    shop.run(22)
    shop.run(1, interval=RETRY_INTERVAL)
    backend.limit = TOO_LARGE * 2
    backend.attempts.clear()
    shop.run(1, interval=APART_INTERVAL - RETRY_INTERVAL)
    assert backend.attempts == []
    shop.run(3, interval=0)
    assert backend.attempts == [("own", "X"), ("shared", "b"), ("own", "L")]
    assert shop.relay.send_standstill is None


def test_commit_group_goes_apart_as_a_whole_and_its_large_messages_are_named(shop, backend, events):
    shop.add("g1 gL gX b")
    shop.run(3)
    assert backend.attempts[-1] == ("own", "g1 gL gX")
    assert list(named(events)[0].fields["ids"]) == ["gX", "gL"]


def test_repair_keeps_the_count_and_a_drop_frees_the_queue(shop, backend):
    def repair(*, retry):
        with set_aside(shop.store, messages := blocking_messages(shop.store)):
            shop.run(1)
            shop.store.resolve(messages[0].stored, retry=retry)
        shop.run(1)

    shop.add("X")
    shop.run(3)
    repair(retry=True)
    shop.add("b")
    repair(retry=False)
    assert backend.losses == ["shared", "shared", "own", "own"]
    assert backend.names("orders") == ["b"]


@pytest.mark.parametrize(("names", "losses"), [("a b", 5), ("a L", 1)], ids=["small in a long outage", "large in a failover"])
def test_ordinary_losses_send_nothing_apart(shop, backend, events, names, losses):
    shop.add(names)
    backend.limit = 0
    shop.run(losses)
    backend.limit = TOO_LARGE
    shop.run(1)
    assert backend.attempts == [("shared", names)] * (losses + 1)
    assert not backend.own_connections + named(events)


def test_shared_connection_is_used_if_no_other_opens(shop, backend):
    def refuse():
        raise ConnectionLostError("too many connections")

    backend.before_own_connect = refuse
    shop.add("X")
    shop.run(2)
    backend.limit = TOO_LARGE * 2
    shop.run(1)
    assert (backend.attempts, backend.names("orders")) == ([("shared", "X")] * 3, ["X"])


def test_suspects_of_an_outage_share_one_connection_and_then_need_none(shop, backend):
    shop.add("L1 L2 a L3")
    backend.limit = 0
    shop.run(2)
    backend.limit = TOO_LARGE
    shop.run(1)
    assert backend.attempts[2:] == [("own", "L1"), ("own", "L2"), ("shared", "a"), ("own", "L3")]
    shop.run(2)
    assert len(backend.own_connections) == 1


def test_lost_sender_on_a_live_connection_is_not_blamed_on_the_size(shop, backend, events, monkeypatch):
    def detach():
        raise ConnectionLostError("the queue's node is down")

    shop.add("X")
    shop.run(2)
    backend.before_own_send = detach
    monkeypatch.setattr("jmsclient.jms.sending.apart.LOSS_REPORT_TIMEOUT", 0)
    shop.run(1)
    assert shop.relay.send_standstill.cause.endswith("the queue's node is down")
    assert not named(events)


def test_full_queue_is_no_loss(shop, backend):
    shop.add("L")
    backend.refuse_sends(ResourceAllocationError("full"))
    shop.run(4)
    assert backend.attempts == [("shared", "L")] * 4


@pytest.mark.parametrize(
    ("error", "attempts", "refused"), [(ConnectionLostError("cut"), [("shared", "X")], 0), (InvalidDestinationError("gone"), [], 1)]
)
def test_only_an_outage_at_the_attach_leads_to_the_shared_connection(shop, backend, error, attempts, refused):
    shop.add("X")
    shop.run(2)
    backend.before_own_attach = lambda: backend.refuse_attach(error)
    with shop.relay._resources.sessions.borrow(None, Queue("orders"), None) as session:
        session.senders.sender(Queue("orders"))  # the shared connection needs no attach
    shop.run(1)
    assert backend.attempts[2:] == attempts
    assert shop.store.backlog(QUEUE.trigger)[0].refused == refused


def test_other_destinations_wait_for_one_attempt_and_suspects_take_turns(shop, backend):
    for number in range(3):
        shop.add(f"X{number}", f"reports{number}")
        shop.run(2, interval=10)
    shop.run(3, interval=10)
    backend.attempts.clear()
    for _ in range(3):
        shop.add("a")
        shop.run(1, interval=10)
    assert backend.attempts[::2] == [("shared", "a")] * 3
    assert sorted(backend.attempts[1::2]) == [("own", f"X{number}") for number in range(3)]


def test_second_relay_repeats_nothing_while_the_first_connects_slowly(shop, backend):
    shop.add("X b")
    shop.run(2)
    backend.limit = TOO_LARGE * 2
    backend.before_own_connect = shop.new_relay()._run_round
    shop.run(2)
    assert (backend.attempts[2:], backend.names("orders")) == ([("shared", "X b")], ["X", "b"])


def test_batch_is_settled_before_its_connection_is_closed(shop, backend, monkeypatch):
    shop.add("X")
    shop.run(2)
    backend.limit = TOO_LARGE * 2
    close, waiting = ScriptedTransport.close, []
    with monkeypatch.context() as patch:
        patch.setattr(ScriptedTransport, "close", lambda *args: (waiting.append(shop.store.peek(QUEUE)), close(*args)))
        shop.run(1)
    assert waiting == [[]]


def test_stop_ends_an_attempt(shop, backend):
    shop.add("X")
    shop.run(2)
    backend.limit = TOO_LARGE * 2
    backend.hold_confirmations()
    attempt = threading.Thread(target=shop.relay._run_round)
    attempt.start()
    wait_until(lambda: backend.names("orders"))
    shop.relay.stop(0)
    attempt.join(TIMEOUT)
    assert not attempt.is_alive()
    assert not shop.store.is_taken(QUEUE, 0)


def test_relay_that_is_stopped_while_it_connects_sends_nothing(shop, backend):
    shop.add("X")
    shop.run(2)
    backend.before_own_connect = lambda: shop.relay.stop(0)
    shop.run(1)
    assert backend.losses == ["shared", "shared"]
