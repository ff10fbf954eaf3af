"""Tests topics with non-durable, durable and shared subscriptions (Jakarta Messaging 4.11, 8.3)."""

from __future__ import annotations

import signal
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest

from jmsclient.destination import Topic
from jmsclient.errors import (
    IllegalStateError,
    InvalidDestinationError,
)
from jmsclient.transport.contract import ACCEPT
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from tests.support.embedded.client import Client, Connect, RecordingSink, content
from tests.support.embedded.invariants import check
from tests.support.fork_server import run_python

TOPIC = "topic:///t"


def subscribe(client: Client, kind: str, name: str | None = "s", *, demand: int = 0, **spec: Any) -> Any:
    return client.receiver(TOPIC, kind=kind, name=None if kind == "topic" else name, demand=demand, **spec)


def take(sink: RecordingSink, receiver: EmbeddedReceiver, number: int) -> list[object]:
    """Receive and acknowledge `number` messages, and return their bodies."""
    start = len(sink.arrivals)
    receiver.request(number)
    arrivals = sink.wait(start + number)[start:]
    receiver.settle(arrivals, ACCEPT)
    return [arrival.content.body() for arrival in arrivals]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


# -- delivery to subscriptions ---------------------------------------------------------------------------------------


def test_each_subscription_receives_messages_sent_after_subscribing(client: Client) -> None:
    client.send("before", queue=TOPIC)
    sinks = [subscribe(client, "topic", demand=5)[1] for _ in range(2)]
    sinks += [subscribe(client, kind, kind, demand=5)[1] for kind in ("durable", "shared", "shared_durable")]
    client.send("a", "b", queue=TOPIC)
    for sink in sinks:
        sink.wait(2)
        assert sink.bodies == ["a", "b"]
    stats = client.stats(TOPIC)
    assert (stats.messages_pending, stats.messages_received, stats.consumers_current) == (10, 10, 5)


def test_non_durable_subscription_ends_with_its_receiver(client: Client) -> None:
    receiver, _ = subscribe(client, "topic")
    client.send("a", queue=TOPIC)
    receiver.close(None)
    client.send("b", queue=TOPIC)
    assert client.counts(TOPIC) == (0, 0)
    assert len(client.broker.dispatcher.queues) == 0
    check(client.broker)


def test_durable_subscription_collects_messages_without_consumer(connect: Connect) -> None:
    client = connect(client_id="c1")
    receiver, _ = subscribe(client, "durable")
    receiver.close(None)
    client.send("a", "b", queue=TOPIC)
    assert client.counts(TOPIC) == (2, 0)
    receiver, sink = subscribe(client, "durable")
    assert take(sink, receiver, 2) == ["a", "b"]


def test_durable_subscription_is_identified_by_client_id_and_name(connect: Connect) -> None:
    first, second = connect(client_id="c1"), connect(client_id="c2")
    for client, name in ((first, "s"), (first, "s2"), (second, "s")):
        subscribe(client, "durable", name)[0].close(None)
    first.send("a", queue=TOPIC)
    assert first.counts(TOPIC) == (3, 0)
    first.session.unsubscribe("s", None)
    assert first.counts(TOPIC) == (2, 0)
    with pytest.raises(InvalidDestinationError):
        first.session.unsubscribe("s", None)
    second.session.unsubscribe("s", None)


@pytest.mark.parametrize("kind", ["shared", "shared_durable"])
def test_shared_subscription_delivers_each_message_to_single_consumer(client: Client, connect: Connect, kind: str) -> None:
    other = connect()
    first, first_sink = subscribe(client, kind, demand=2)
    second, second_sink = subscribe(other, kind, demand=2)
    client.send("a", "b", "c", "d", queue=TOPIC)
    first_sink.wait(2)
    second_sink.wait(2)
    assert sorted(map(str, first_sink.bodies + second_sink.bodies)) == ["a", "b", "c", "d"]
    first.close(None)
    client.send("e", queue=TOPIC)
    client.session.close(None)
    second.request(3)
    second_sink.wait(5)
    assert set(map(str, second_sink.bodies)) == {"a", "b", "c", "d", "e"}


def test_non_durable_shared_subscription_ends_with_last_consumer(client: Client) -> None:
    first, _ = subscribe(client, "shared")
    second, _ = subscribe(client, "shared")
    first.close(None)
    client.send("a", queue=TOPIC)
    assert client.counts(TOPIC) == (1, 0)
    second.close(None)
    assert client.counts(TOPIC) == (0, 0)


@pytest.mark.parametrize("client_id", [None, "c1"])
def test_no_local_excludes_messages_from_same_connection(connect: Connect, client_id: str | None) -> None:
    own, other = connect(client_id=client_id), connect()
    _, sink = subscribe(own, "topic", no_local=True, demand=5)
    durable, kept = subscribe(own, "durable", no_local=True, demand=5) if client_id else (None, None)
    own.send("mine", queue=TOPIC)
    session = own.transport.open_session(transacted=False, deadline=None)
    session.open_sender(Topic("t"), None).send([content("mine too")], room_deadline=None, confirm_timeout=5)
    other.send("theirs", queue=TOPIC)
    sink.wait(1)
    assert sink.bodies == ["theirs"]
    if durable is not None and kept is not None:
        kept.wait(1)
        assert kept.bodies == ["theirs"]


def test_durable_no_local_applies_after_reconnect(connect: Connect, file: Path) -> None:
    """For a durable subscription, `no_local` compares client identifiers instead of connections."""
    url = f"embedded:?store={file}"
    own = connect(url, client_id="c1")
    subscribe(own, "durable", no_local=True)[0].close(None)
    own.transport.close(None)
    own, other = connect(url, client_id="c1"), connect(url)
    own.send("mine", queue=TOPIC)
    other.send("theirs", queue=TOPIC)
    receiver, sink = subscribe(own, "durable", no_local=True)
    assert take(sink, receiver, 1) == ["theirs"]
    assert own.counts(TOPIC) == (0, 0)


def test_subscription_selectors_filter_messages(client: Client) -> None:
    red, red_sink = subscribe(client, "topic", selector="colour = 'red'", demand=5)
    durable, blue_sink = subscribe(client, "durable", selector="colour = 'blue'", demand=5)
    client.send(*(content(colour, properties={"colour": colour}) for colour in ("red", "blue", "green")), queue=TOPIC)
    red_sink.wait(1)
    blue_sink.wait(1)
    assert (red_sink.bodies, blue_sink.bodies) == (["red"], ["blue"])
    assert client.stats(TOPIC).messages_received == 2
    red.settle(red_sink.arrivals, ACCEPT)
    durable.settle(blue_sink.arrivals, ACCEPT)


# -- rules of durable subscriptions --------------------------------------------------------------------------------------


def test_durable_subscription_rejects_second_consumer(connect: Connect) -> None:
    client = connect(client_id="c1")
    subscribe(client, "durable")
    with pytest.raises(IllegalStateError, match="has a consumer"):
        subscribe(client, "durable")


@pytest.mark.parametrize("change", ["selector", "topic", "no_local"])
def test_changed_selector_topic_or_no_local_recreates_subscription(connect: Connect, change: str) -> None:
    """The old subscription is deleted as if by `unsubscribe` (Jakarta Messaging 4.11.3)."""
    client = connect(client_id="c1")
    subscribe(client, "durable")[0].close(None)
    client.send("old", queue=TOPIC)
    if change == "topic":
        client.receiver("topic:///u", kind="durable", name="s")[0].close(None)
    else:
        spec: dict[str, Any] = {"selector": "1 = 1"} if change == "selector" else {"no_local": True}
        subscribe(client, "durable", **spec)[0].close(None)
    assert client.counts(TOPIC) == (0, 0)
    client.send("new", queue=TOPIC)
    assert client.counts(TOPIC)[0] == (1 if change == "selector" else 0)
    check(client.broker)


def test_shared_and_unshared_durable_names_conflict(connect: Connect) -> None:
    client = connect(client_id="c1")
    subscribe(client, "durable")[0].close(None)
    with pytest.raises(IllegalStateError):
        subscribe(client, "shared_durable")
    client.session.unsubscribe("s", None)
    subscribe(client, "shared_durable")[0].close(None)
    with pytest.raises(IllegalStateError):
        subscribe(client, "durable")


def test_active_shared_subscription_rejects_different_selector(client: Client) -> None:
    subscribe(client, "shared", selector="a = 1")
    with pytest.raises(IllegalStateError):
        subscribe(client, "shared", selector="a = 2")
    subscribe(client, "shared", selector="a = 1")


def test_unsubscribe_rejects_missing_or_busy_subscription(connect: Connect) -> None:
    client = connect(client_id="c1")
    with pytest.raises(InvalidDestinationError):
        client.session.unsubscribe("s", None)
    receiver, sink = subscribe(client, "durable", demand=1)
    with pytest.raises(IllegalStateError, match="consumer"):
        client.session.unsubscribe("s", None)
    client.send("a", "b", queue=TOPIC)
    sink.wait(1)
    receiver.close(None)
    with pytest.raises(IllegalStateError, match="not acknowledged"):
        client.session.unsubscribe("s", None)
    receiver.settle(sink.arrivals, ACCEPT)
    client.session.unsubscribe("s", None)
    assert client.counts(TOPIC) == (0, 0)
    client.send("c", queue=TOPIC)
    assert client.counts(TOPIC) == (0, 0)


@pytest.mark.parametrize("kind", ["durable", "shared", "shared_durable"])
@pytest.mark.parametrize("name", [None, "", "  "])
def test_durable_and_shared_subscriptions_require_name(client: Client, kind: str, name: str | None) -> None:
    with pytest.raises(InvalidDestinationError):
        subscribe(client, kind, name)


def test_client_id_is_unique_among_open_connections(connect: Connect) -> None:
    first = connect(client_id="c1")
    with pytest.raises(IllegalStateError, match="in use"):
        connect(client_id="c1")
    first.transport.close(None)
    second = connect(client_id="c1")
    second.transport.lose()
    connect(client_id="c1")


# -- with a store --------------------------------------------------------------------------------------------------------


def test_durable_subscriptions_and_messages_survive_restart(connect: Connect, file: Path) -> None:
    url = f"embedded:?store={file}"
    client = connect(url, client_id="c1")
    client.admin.create_topic("t", redelivery_limit=5)
    subscribe(client, "durable", selector="a is null")[0].close(None)
    subscribe(client, "shared_durable", "shared")[0].close(None)
    plain, _ = subscribe(client, "topic")
    client.send("p", content("n", persistent=False), content("selected away", properties={"a": 1}), queue=TOPIC)
    plain.close(None)
    client.transport.close(None)

    again = connect(url, client_id="c1")
    assert [destination.address for destination in again.admin.destinations()] == [TOPIC]
    assert again.broker.topics.topics["t"].settings.redelivery_limit == 5
    receiver, sink = subscribe(again, "durable", selector="a is null")
    assert take(sink, receiver, 1) == ["p"]
    receiver, sink = subscribe(again, "shared_durable", "shared")
    assert take(sink, receiver, 2) == ["p", "selected away"]
    for name in ("s", "shared"):
        client = again
        client.session.close(None)
        client.session = client.transport.open_session(transacted=False, deadline=None)
        client.session.unsubscribe(name, None)
    again.transport.close(None)
    last = connect(url, client_id="c1")
    with pytest.raises(InvalidDestinationError):
        last.session.unsubscribe("s", None)


SUBSCRIBER = """
    import os, signal, sys
    sys.path[:0] = {path!r}
    from jmsclient import connect
    with connect("embedded:?store={file}", client_id="c1") as connection:
        session = connection.create_session()
        session.create_durable_consumer("topic:///t", "s").close()
        session.create_producer("topic:///t").send_many(["a", "b", "c"])
        consumer = session.create_durable_consumer("topic:///t", "s", prefetch=1)
        assert consumer.receive(5).text == "a"
        session._core.transport_session.flush(None)
        os.kill(os.getpid(), signal.SIGKILL)
"""


def test_durable_messages_survive_sigkill(connect: Connect, file: Path) -> None:
    program = textwrap.dedent(SUBSCRIBER).format(path=sys.path, file=file)
    done = run_python("-c", program)
    assert done.returncode == -signal.SIGKILL, done.stderr
    client = connect(f"embedded:?store={file}", client_id="c1")
    receiver, sink = subscribe(client, "durable")
    assert take(sink, receiver, 2) == ["b", "c"]
