"""Tests Service Bus, redirects and RabbitMQ 4.3's consumer timeout, using a scripted peer that follows their documentation."""

import threading
import time

import pytest

from jmsclient import AcknowledgeMode, JmsClientError, Worker, connect
from jmsclient.errors import UnsupportedFeatureError
from jmsclient.transport.contract import Peer
from jmsclient_amqp.engine.delivery_states import RELEASE, RELEASED
from jmsclient_amqp.primitives import described, encode_list, encode_map, symbol, text, timestamp, uint
from jmsclient_amqp.products.profiles import select_profile
from tests.support.amqp.peer import ATTACH, CLOSE, DISPOSITION, FALSE, NULL, OPEN, TRUE, answer, attach

SERVICE_BUS = "?provider=service-bus"


def deliver(peer, lock=60):
    annotations = encode_map([symbol("x-opt-locked-until"), timestamp(int((time.time() + lock) * 1000))])
    link = peer.last.receiving_link()
    peer.last.transfer(link, described(0x72, annotations) + described(0x77, text("17")))
    return link


def first_outcome(peer):
    return peer.last.wait_for(lambda: peer.last.frames_of(DISPOSITION), "no outcome")[0][4]


def test_service_bus_receives_dead_letter_reason(peer):
    worker = Worker(peer.url + SERVICE_BUS)

    @worker.trigger("q")
    def book(body: str) -> None:
        raise ValueError("no such customer")

    with worker:
        deliver(peer)
        condition, _, info = first_outcome(peer).value[0].value
    assert (condition, info["DeadLetterReason"]) == ("com.microsoft:dead-letter", "handler_failed")
    assert info["DeadLetterErrorDescription"] == "ValueError: no such customer"


@pytest.mark.parametrize(("lock", "expected"), [(30, 30), (240, 240), (-100, 5), (9000, 300)])
def test_service_bus_message_is_persistent_and_reports_lock_expiry(peer, lock, expected):
    with connect(peer.url + SERVICE_BUS) as connection:
        session = connection.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer("q?readAheadAllowed=YES", prefetch=10)
        consumer._core.intake.request_window()
        deliver(peer, lock)
        message = consumer.receive(20)
        assert message.persistent
        assert message.arrival.locked_until - connection._core.clock.monotonic() == pytest.approx(expected, abs=10)
        assert session._core.limit_hold_time(1000) == pytest.approx(expected / 2, abs=5)
        assert not connection.capabilities.release_without_count


@pytest.mark.slow
def test_trigger_releases_buffered_message_before_lock_expires(peer, events):
    worker, done = Worker(peer.url + SERVICE_BUS), threading.Event()

    @worker.trigger("q", prefetch=10)
    def book(body: str) -> None:
        done.wait(25)  # less than half of the default lock

    with worker:
        deliver(peer, 6)
        deliver(peer, 6)
        outcome = first_outcome(peer)
        done.set()
    assert outcome.descriptor == RELEASED
    assert " 3 s, half of" in next(event.text for event in events if event.name == "hold_limit")


@pytest.mark.parametrize("scope", ["connection", "link"])
def test_redirect_error_names_target(peer, scope):
    info = encode_map([symbol("network-host"), text("other.invalid"), symbol("port"), uint(5673)])
    error = described(0x1D, encode_list([symbol(f"amqp:{scope}:redirect"), NULL, info]))
    if scope == "connection":
        peer.on[OPEN] = lambda conversation, frame: (answer(conversation, frame), conversation.send(0, CLOSE, error))
    else:
        peer.on[ATTACH] = lambda conversation, frame: conversation.detach(attach(conversation, frame, source=NULL), error)
    with (
        pytest.raises(JmsClientError, match=r"redirects to other\.invalid:5673"),
        connect(peer.url + "?reconnect=no") as connection,
    ):
        connection.create_session().create_consumer("q")


@pytest.mark.parametrize(("version", "limit"), [("4.2.5", None), ("4.3.0", 1800), ("4.10.1", 1800), ("", None)])
def test_rabbitmq_has_hold_limit_since_4_3(version, limit):
    assert select_profile(Peer(product="RabbitMQ", version=version), "rabbitmq-4").capabilities.hold_limit == limit


def test_delivery_released_by_broker_is_settled_and_reported(peer, events):
    peer.product = "RabbitMQ"
    with connect(peer.url) as connection:
        consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer("q", prefetch=10)
        consumer._core.intake.request_window()
        link = deliver(peer)
        consumer.receive(20)
        peer.last.send(link.channel, DISPOSITION, FALSE, uint(0), NULL, TRUE, RELEASE.encoded)
        assert first_outcome(peer).descriptor == RELEASED
    assert sum(event.name == "consumer_timeout" for event in events) == 1


@pytest.mark.parametrize("source", ["q?bind=shop/key", "q?offset=0"])
def test_other_brokers_refuse_bindings_and_offsets(peer, source):
    with connect(peer.url) as connection, pytest.raises(UnsupportedFeatureError, match="RabbitMQ 4"):
        connection.create_session().create_consumer(source)
