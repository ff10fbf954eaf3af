"""The brokers that a reconnect tries, and refusals that only mean that a node is down."""

import socket

import pytest

import jmsclient
from jmsclient.transport.registry import parse_url
from jmsclient_amqp.connection.backups import announced_backups
from jmsclient_amqp.primitives import NULL, described, encode_list, encode_map, symbol, text
from tests.support.amqp.peer import ATTACH, CLOSE, OPEN, Peer, attach
from tests.support.servers.redis import retry_until


def condition(name, description=""):
    return described(0x1D, encode_list([symbol(name), text(description)]))


def disconnect(peer):
    peer.last.send(0, CLOSE, condition("amqp:connection:forced"))


def test_failed_broker_is_tried_last(peer):
    with Peer() as other, jmsclient.connect(f"failover:({peer.url},{other.url})"):
        disconnect(peer)
        retry_until(lambda: other.conversations)
        assert len(peer.conversations) == 1


@pytest.mark.parametrize("first", ["refuses", pytest.param("hangs", marks=pytest.mark.slow)])
def test_list_without_reconnecting_tries_each_broker_once(peer, first):
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        if first == "hangs":
            down.listen()
        url = f"failover:(amqp://127.0.0.1:{down.getsockname()[1]},{peer.url})?reconnect=no"
        with jmsclient.connect(url, request_timeout=2 if first == "hangs" else 30) as connection:
            connection.exception_listener = (losses := []).append
            disconnect(peer)
            retry_until(lambda: losses)
    assert len(peer.conversations) == 1


def test_backup_that_is_down_hides_no_refusal_without_reconnecting(peer):
    peer.on[OPEN] = lambda conversation, _: (
        conversation.send(0, OPEN, text("primary")),
        conversation.send(0, CLOSE, condition("amqp:unauthorized-access")),
    )
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        with pytest.raises(jmsclient.ConfigurationError):
            jmsclient.connect(f"failover:({peer.url},amqp://127.0.0.1:{down.getsockname()[1]})?reconnect=no")


def test_broker_that_hangs_during_reconnect_is_skipped(peer, monkeypatch):
    monkeypatch.setattr("jmsclient.transport.reconnect.transport.STEP_TIMEOUT", 0.1)
    with Peer() as hanging, jmsclient.connect(f"failover:({peer.url},{hanging.url})", request_timeout=600) as connection:
        hanging.on[ATTACH] = lambda *_: None
        with connection.create_session().create_consumer("q"):
            disconnect(peer)
            retry_until(lambda: len(peer.conversations) > 1 and peer.last.frames_of(ATTACH))


@pytest.mark.parametrize(("option", "connections"), [("", (1, 1)), ("?announced_backups=no", (2, 0))])
def test_announced_backup_is_used_unless_disabled(peer, option, connections):
    with Peer() as backup:
        entry = encode_map([symbol("network-host"), text("127.0.0.1"), symbol("port"), text(str(backup.port))])
        properties = encode_map([symbol("failover-server-list"), encode_list([entry])])
        peer.on[OPEN] = lambda conversation, _: conversation.send(0, OPEN, text("primary"), *[NULL] * 8, properties)
        with jmsclient.connect(peer.url + option):
            disconnect(peer)
            retry_until(lambda: (len(peer.conversations), len(backup.conversations)) == connections)


@pytest.mark.parametrize(
    ("entry", "authority"),
    [
        ({"network-host": "two", "port": 5672, "scheme": "amqp"}, "two:5672"),
        ({"network-host": "::1", "port": "5671"}, "[::1]:5671"),
        ({"network-host": "two?verify=no", "port": 5671}, None),
        ({"network-host": "", "port": 5671}, None),
        ({"network-host": "two", "port": 65536}, None),
        ({"network-host": "two"}, None),
        ("two:5671", None),
    ],
)
def test_announced_backup_changes_only_host_and_port(entry, authority):
    url = "amqps://app:secret@{}?ca_file=ca.pem"
    backups = announced_backups(parse_url(url.format("one")), {"failover-server-list": [entry]})
    assert backups == ((parse_url(url.format(authority)),) if authority else ())


@pytest.mark.parametrize("when", ["start", "reconnect"])
@pytest.mark.parametrize(
    ("name", "description"),
    [
        ("amqp:not-found", "home node 'rabbit@one' of durable queue 'q' in vhost '/' is down or inaccessible"),
        ("amqp:not-found", "queue 'q' in vhost '/' process is stopped by supervisor"),
        ("amqp:internal-error", "Failed to consume from queue 'q' in vhost '/': noproc"),
    ],
)
@pytest.mark.slow_except(2)
def test_consumer_waits_for_queue_whose_node_is_down(peer, when, name, description):
    refusals, accepted, received = [], [], []

    def answer(conversation, frame):
        if refusals:
            conversation.end(frame.channel, refusals.pop())
        else:
            attach(conversation, frame)
            accepted.append(frame)

    peer.on[ATTACH] = answer
    with jmsclient.connect(f"{peer.url}?provider=rabbitmq&initial_reconnect_delay=0.01") as connection:
        if when == "start":
            refusals += [condition(name, description)] * 2
        consumer = connection.create_session().create_consumer("q")
        consumer.listener = received.append
        if when == "reconnect":
            refusals += [condition(name, description)] * 2
            disconnect(peer)
            retry_until(lambda: len(accepted) == 2)
        link = peer.last.receiving_link()
        peer.last.transfer(link, described(0x77, text("hello")))
        retry_until(lambda: [message.body for message in received] == ["hello"])
