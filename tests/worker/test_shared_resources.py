"""Tests that a worker's sessions, threads, connections and polls follow its load and not its number of triggers (TR-86)."""

import threading
from collections import Counter
from uuid import uuid4

import pytest

from jmsclient import Delivery, Message, Queue, ResourceAllocationError, Status, Worker, WorkerOptions, connect
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import open_history
from jmsclient.jms.sending import send_resources, sender_cache, shared_sessions
from jmsclient.message.envelope import encode
from jmsclient.outbox import relay
from jmsclient.trigger.pipeline import parked
from jmsclient.worker.health import Health
from jmsclient.worker.worker import current_run
from jmsclient_embedded.local.sender import EmbeddedSender
from jmsclient_embedded.local.session import EmbeddedSession
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-86")
both_paths = pytest.mark.parametrize("outbox", [False, True], ids=["direct", "outbox"])


def forward(destination: str, delivery: Delivery):
    delivery.send(destination, "forwarded")


def forwarding_worker(url, sources, outbox=False, history="memory:", client_id=None):
    """Return a worker whose triggers each send a message to the destination that the received message names."""
    worker = Worker(url, history=history, options=WorkerOptions(client_id=client_id))
    for source in sources:
        worker.trigger(source, name=source, outbox=outbox)(forward)
    return worker


def names(count):
    tag = uuid4().hex[:8]
    return [f"q{number}-{tag}" for number in range(count)]


def receive(connection, queue, count=1):
    with connection.create_session() as session:
        consumer = session.create_consumer(queue)
        assert all(consumer.receive(TIMEOUT) is not None for _ in range(count))


def sessions_of(worker):
    return current_run(worker)._resources.sessions


def sending_threads(triggers):
    prefixes = tuple(f"jmsclient-{trigger}-{role}" for trigger in triggers for role in ("publisher", "relay"))
    return [thread for thread in threading.enumerate() if thread.name.startswith(prefixes)]


def connections_of(worker):
    return current_run(worker).transport._connections


@pytest.fixture
def url():
    return f"embedded:{uuid4().hex}"


@pytest.fixture
def client(url):
    with connect(url) as connection:
        yield connection


@pytest.fixture
def opened_senders(monkeypatch):
    """Count the opened senders by destination name."""
    opened, open_sender = Counter(), EmbeddedSession.open_sender

    def counted(session, destination, deadline):
        opened[destination.name] += 1
        return open_sender(session, destination, deadline)

    monkeypatch.setattr(EmbeddedSession, "open_sender", counted)
    return opened


@pytest.fixture
def hanging(monkeypatch):
    """Make each send to "hanging" block until `release` is set, and list those sends in `sends`."""

    class Hanging:
        release, sends = threading.Event(), []

    open_sender, send = EmbeddedSession.open_sender, EmbeddedSender.send

    def open_hanging(session, destination, deadline):
        sender = open_sender(session, destination, deadline)
        if destination.name == "hanging":
            sender.send = lambda *a, **k: Hanging.sends.append(a) or (Hanging.release.wait(TIMEOUT) and send(sender, *a, **k))
        return sender

    monkeypatch.setattr(EmbeddedSession, "open_sender", open_hanging)
    yield Hanging
    Hanging.release.set()


def send_in_turns(worker, client, sources, destinations):
    for source, destination in zip(sources, destinations, strict=True):
        client.send(source, destination)
        receive(client, destination)
        wait_until(lambda: not sessions_of(worker)._lent)


@both_paths
def test_triggers_that_send_in_turns_share_one_session_and_sender(url, client, opened_senders, outbox):
    sources = names(12)
    with forwarding_worker(url, sources, outbox) as worker:
        send_in_turns(worker, client, sources, ["out"] * 12)
        assert (len(sessions_of(worker)), opened_senders["out"]) == (1, 1)


def test_triggers_keep_their_senders_open_when_one_session_cannot_hold_them_all(url, client, opened_senders, monkeypatch):
    monkeypatch.setattr(sender_cache, "MAX_SENDERS", 2)
    sources, destinations = names(6), names(6)
    with forwarding_worker(url, sources) as worker:
        send_in_turns(worker, client, sources * 2, destinations * 2)
        assert (len(sessions_of(worker)), [opened_senders[name] for name in destinations]) == (3, [1] * 6)
        send_in_turns(worker, client, sources[1:2] * 8, names(8))  # as for replies, which each have a new destination
        assert len(sessions_of(worker)) == 3


@both_paths
@pytest.mark.slow_except(1)
def test_hanging_sends_delay_no_other_trigger_and_their_resources_are_released(url, client, hanging, monkeypatch, outbox):
    monkeypatch.setattr(shared_sessions, "IDLE_TIMEOUT", 0.05)
    monkeypatch.setattr(send_resources, "THREAD_IDLE_TIMEOUT", 0.05)
    free, *blocked = names(21)
    with forwarding_worker(url, [free, *blocked], outbox) as worker:
        for source in blocked:
            client.send(source, "hanging")
        wait_until(lambda: len(hanging.sends) == 20)
        assert len(sending_threads(blocked)) == 20
        client.send(free, "out")
        receive(client, "out")
        hanging.release.set()
        receive(client, "hanging", 20)
        wait_until(lambda: len(sessions_of(worker)) == 1)
        wait_until(lambda: not sending_threads([free, *blocked]))


@both_paths
def test_session_of_a_failed_send_is_not_lent_to_another_trigger(url, client, monkeypatch, outbox):
    monkeypatch.setattr(relay, "RETRY_INTERVAL", 0.01)
    client.administration.create_queue("paused")
    client.administration.pause_production(Queue("paused"))
    with forwarding_worker(url, ["blocked", "free"], outbox) as worker:
        client.send("blocked", "paused")
        (failed,) = wait_until(lambda: [session for session in sessions_of(worker)._idle if session.may_be_blocked])
        client.send("free", "out")
        receive(client, "out")
        assert not failed.senders.has_sender(Queue("out"))
        client.administration.resume_production(Queue("paused"))
        receive(client, "paused")


def test_session_that_hangs_while_opening_delays_others_only_briefly(url, client, monkeypatch):
    monkeypatch.setattr(shared_sessions, "SLOW_OPEN", 0.01)
    opening, release, open_session = threading.Event(), threading.Event(), shared_sessions.PooledSession

    def hang_once(*arguments, **settings):
        monkeypatch.setattr(shared_sessions, "PooledSession", open_session)
        opening.set()
        release.wait(2 * TIMEOUT)
        return open_session(*arguments, **settings)

    monkeypatch.setattr(shared_sessions, "PooledSession", hang_once)
    with forwarding_worker(url, ["first", "second"]):
        client.send("first", "late")
        assert opening.wait(TIMEOUT)
        client.send("second", "out")
        receive(client, "out")
        release.set()
        receive(client, "late")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["memory", "sqlite", pytest.param("redis", marks=pytest.mark.real)])
def test_idle_triggers_have_one_thread_each_and_no_timers_or_outbox_queries(url, client, tmp_path, request, monkeypatch, kind):
    monkeypatch.setattr(relay, "POLL_INTERVAL", 0.01)
    location = request.getfixturevalue("redis_url") if kind == "redis" else f"sqlite:{tmp_path / 'history.db'}"
    sources, queried, before = names(30), [], set(threading.enumerate())
    with (
        open_history("memory:" if kind == "memory" else location) as history,
        forwarding_worker(url, sources, True, history) as worker,
    ):
        wait_until(lambda: all(trigger.pipeline._time_until_due() is None for trigger in worker.triggers.values()))
        assert len(set(threading.enumerate()) - before) < 30 + 10
        wait_until(lambda: all(relay.counted for relay in worker.relays.values()))
        for query in ("waiting", "next_due", "backlog", "in_use"):
            real = getattr(history.outbox, query)
            monkeypatch.setattr(history.outbox, query, lambda of, query=query, real=real: queried.append(query) or real(of))
        wait_until(lambda: len(queried) > 5)
        assert set(queried) == {"in_use"}
        client.send(sources[7], "out")
        receive(client, "out")


@pytest.mark.parametrize("shared_poll_fails", [False, True])
def test_idle_trigger_runs_a_message_that_is_decided_later(url, client, monkeypatch, shared_poll_fails):
    def fail(_):
        raise HistoryUnavailableError("one node is down")

    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.02)
    with open_history("memory:") as history:
        if shared_poll_fails:
            monkeypatch.setattr(history, "triggers_with_decisions", fail)
        envelope = encode(Message("out", properties={"uuid": "m1"}).content)
        history.claim("in", "m1", token="dead", source="uuid", lease=0.0)
        history.park("in", "m1", token="parker", source="uuid", envelope=envelope, reason="abandoned", delivery_count=2)
        with forwarding_worker(url, ["other", "in"], history=history) as worker:
            wait_until(lambda: worker.triggers["in"].pipeline._time_until_due() is None)
            history.decide("in", "m1", Status.NEW, "ada")
            receive(client, "out")


@pytest.fixture
def rabbitmq_url(rabbitmq42_url):
    return f"{rabbitmq42_url}?declare=classic"  # classic queues are quicker to create


@pytest.mark.real
@both_paths
def test_200_sending_triggers_work_on_default_rabbitmq(rabbitmq_url, outbox):
    out, *sources = names(201)
    with connect(rabbitmq_url) as client, forwarding_worker(rabbitmq_url, sources, outbox) as worker:
        assert len(connections_of(worker)) == 7
        for source in sources:
            client.send(source, out)
        receive(client, out, 200)
    wait_until(lambda: not sending_threads(sources))


@pytest.mark.real
def test_additional_connection_is_monitored_reconnects_and_reuses_freed_sessions(rabbitmq_url):
    out, *sources = names(41)
    with Proxy(rabbitmq_url) as proxy, connect(rabbitmq_url) as client, forwarding_worker(proxy.url, sources) as worker:
        health, (_, second) = Health(worker), connections_of(worker)
        for source in sources[::3]:
            worker.triggers[source].disable()
        for source in sources[::3]:
            worker.triggers[source].enable()
        assert (len(connections_of(worker)), health.readiness()) == (2, "ready")

        proxy.refusing = True
        second.lost(second._current_listener, OSError("cut"))
        assert health.readiness() == "disconnected"
        proxy.refusing = False
        proxy.cut()  # and now the first connection too
        wait_until(lambda: health.readiness() == "ready")
        for source in sources:
            client.send(source, out)
        receive(client, out, 40)
    assert not worker.connected


@pytest.mark.real
def test_worker_with_client_id_names_the_session_limit(rabbitmq_url):
    worker = forwarding_worker(rabbitmq_url, names(32), client_id="billing")
    with pytest.raises(ResourceAllocationError, match=r"allows 63 sessions per connection.*client_id='billing'"):
        worker.start()


@pytest.mark.real
@both_paths
def test_worker_with_client_id_takes_turns_on_its_last_sessions(rabbitmq_url, outbox):
    out, *sources = names(30)  # 29 consumers leave four sessions
    with connect(rabbitmq_url) as client, forwarding_worker(rabbitmq_url, sources, outbox, client_id=out) as worker:
        worker.triggers[sources[0]].disable()
        for source in sources * 5:
            client.send(source, out)
        receive(client, out, 28 * 5)
        worker.triggers[sources[0]].enable()
        receive(client, out, 5)
        assert len(connections_of(worker)) == 1
