"""What the Java clients do with Artemis's `ADDRESS::QUEUE`. These tests need no Java; `tests/scenarios/interop` uses it."""

import logging
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import jpype
import pytest

from jmsclient import InvalidDestinationError, Queue, Topic
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.brokers.artemis_queues import QueueDefinition
from jmsclient_jvm import client_log
from jmsclient_jvm.profiles.base import Profile
from jmsclient_jvm.profiles.generic import GenericProfile
from jmsclient_jvm.sending import producer
from jmsclient_jvm.transport import JvmTransport
from tests.support.fake_jms_sends import OUT, FakeBroker, line
from tests.support.timeline import Timeline


def test_sender_to_a_subscription_is_refused(monkeypatch):
    with Timeline(Random(1)) as timeline:
        session = FakeBroker(monkeypatch, timeline).session()
        monkeypatch.setattr(producer, "java_name", lambda _: "a::q")
        monkeypatch.setattr(Profile, "listed_queue", lambda *_: QueueDefinition("a", is_subscription=True, selector=None))
        with pytest.raises(InvalidDestinationError, match="send to topic:///a::q"):
            session.open_sender(OUT, None)


@pytest.mark.parametrize(
    ("address", "selector", "refusal"),
    [
        ("a", None, None),
        ("a", "x IS NULL", None),
        ("a", "AMQPriority >= 0", None),
        ("a", "AMQDurable = 'DURABLE' OR AMQDurable = 'NON_DURABLE'", None),
        ("a", "AMQDurable <> 'DURABLE' AND AMQDurable <> 'NON_DURABLE'", "has a filter"),
        ("a", "AMQPriority > 8", "has a filter"),
        ("a", "region = 'AMQ-EU'", "has a filter"),
        ("a", "AMQSize > 0", None),
        ("a", "XPATH '//order'", None),
        ("a", "x = 1", "has a filter"),
        ("b", None, "another address"),
    ],
)
def test_requeue_goes_to_a_subscription_unless_it_is_known_to_be_discarded(address, selector, refusal):
    transport = JvmTransport.__new__(JvmTransport)
    transport.capabilities = DEFAULT_CAPABILITIES
    transport.context, transport._inspect = Mock(), lambda *_: QueueDefinition(address, is_subscription=True, selector=selector)
    if refusal is None:
        assert transport.check_queue(Queue("a::q"), [line("rate")], None) == Topic("a::q")
    else:
        with pytest.raises(InvalidDestinationError, match=refusal):
            transport.check_queue(Queue("a::q"), [line("rate")], None)


def test_without_the_check_of_addresses_a_queue_of_another_address_is_reached():
    profile, transport = Profile(), JvmTransport.__new__(JvmTransport)
    transport.context = Mock()
    transport.capabilities = DEFAULT_CAPABILITIES
    profile.check_addresses = transport.context.settings.check_addresses = False
    profile.listed_queue = transport._inspect = lambda *_: QueueDefinition("b", is_subscription=False, selector=None)
    profile.check_qualified_queue(None, None, Queue("a::q"))
    assert transport.check_queue(Queue("a::q"), [line("rate")], None) == Queue("a::q")


@pytest.mark.parametrize(
    ("temporary_queue", "is_probed"),
    [
        ("0f8fad5b-d9cb-469f-a165-70867728950e", True),
        ("TempQueue0f8fad5b-d9cb-469f-a165-70867728950e", False),
        ("temp-queue://ID:host-1-1:1:1", False),
    ],
)
def test_qpid_jms_probes_only_on_artemis(temporary_queue, is_probed):
    profile, session = GenericProfile(), Mock()
    profile.connected(SimpleNamespace(getMetaData=lambda: SimpleNamespace(getJMSProviderName=lambda: "QpidJMS")))
    session.createTemporaryQueue().getQueueName.return_value = temporary_queue
    for _ in range(2):
        profile.check_qualified_queue(session, None, Queue("a::q"))
    assert (session.createBrowser.called, session.createTemporaryQueue().delete.call_count) == (is_probed, 1)


class JmsOperationTimedOutException(Exception):  # noqa: N818  the name of Qpid JMS's class
    pass


def test_qpid_jms_concludes_nothing_from_a_failure(monkeypatch):
    monkeypatch.setattr(jpype, "JException", Exception)
    profile, session = GenericProfile(), Mock()
    profile.connected(SimpleNamespace(getMetaData=lambda: SimpleNamespace(getJMSProviderName=lambda: "QpidJMS")))
    timeout = JmsOperationTimedOutException()
    session.createTemporaryQueue.side_effect = [Exception("not allowed"), timeout, Exception("AMQ229032: not allowed")]
    session.createBrowser.side_effect = timeout
    profile.check_qualified_queue(session, None, Queue("a::q"))
    for browsers in (0, 1):
        with pytest.raises(JmsOperationTimedOutException):
            profile.check_qualified_queue(session, None, Queue("a::q"))
        assert session.createBrowser.call_count == browsers


def test_refused_probe_logs_no_warning(caplog):
    with caplog.at_level(logging.INFO, logger="jmsclient.java"):
        for text in ("Open of resource:(JmsConsumerInfo) failed: Incorrect Routing Type", "Connection has failed"):
            client_log._log("qpid", 900, text, None)
    assert caplog.messages == ["qpid: Connection has failed"]
