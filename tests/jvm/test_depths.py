"""Depths are counted within limits, and neither answers nor refusals are requested at every call. These tests need no Java."""

from dataclasses import replace
from functools import partial
from threading import Event
from unittest.mock import Mock
from uuid import uuid4

import pytest

from jmsclient import ConfigurationError, InvalidDestinationError, Queue, UnsupportedFeatureError, connect
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.jms.connection import core_of
from jmsclient.transport.administration import CALLS, DepthAdministration
from jmsclient.transport.contract import Transport
from jmsclient_jvm import depths

QUEUE = Queue("orders")


@pytest.fixture
def transport():
    with connect(f"embedded:{uuid4().hex}?private=yes") as connection:
        connection.create_session().create_producer(QUEUE).send_many(["tea"] * 5)
        yield core_of(connection).transport


@pytest.mark.parametrize(("limit", "value"), [("MAX_MESSAGES", 2), ("MAX_BYTES", 1), ("MAX_SECONDS", 0)])
def test_count_that_reaches_a_limit_is_a_lower_bound(transport, monkeypatch, limit, value):
    monkeypatch.setattr(depths, limit, value)
    found = depths.QueueDepths(transport, lambda *_: None, SYSTEM_CLOCK).get(QUEUE)
    assert found.messages_current is None
    assert 1 <= found.messages_at_least <= 5


@pytest.mark.parametrize(("answer", "ttl", "depth", "calls"), [(7, 3600, 7, 1), (7, 0, 7, 2), (None, 0, 5, 1)])
def test_answer_is_cached_and_a_client_without_one_is_not_asked_again(transport, monkeypatch, answer, ttl, depth, calls):
    monkeypatch.setattr(depths, "CACHE_TTL", ttl)
    queues = depths.QueueDepths(transport, inquire := Mock(return_value=answer), SYSTEM_CLOCK)
    assert [queues.get(QUEUE).messages_current for _ in range(2)] == [depth] * 2
    assert inquire.call_count == calls


@pytest.mark.parametrize(("error", "calls"), [(ConfigurationError, 1), (InvalidDestinationError, 2)])
def test_missing_right_is_not_retried_but_a_missing_queue_is(transport, monkeypatch, error, calls):
    monkeypatch.setattr(depths, "CACHE_TTL", 0)
    queues = depths.QueueDepths(transport, inquire := Mock(side_effect=error("refused")), SYSTEM_CLOCK)
    for _ in range(2):
        with pytest.raises(error):
            queues.get(QUEUE)
    assert inquire.call_count == calls


def test_large_count_is_a_lower_bound_if_the_broker_limits_browsers(transport, monkeypatch):
    monkeypatch.setattr(depths, "TRUSTED_BYTES", 1)
    classic = Mock(wraps=transport, capabilities=replace(transport.capabilities, browse_limit=400))
    found = depths.QueueDepths(classic, lambda *_: None, SYSTEM_CLOCK).get(QUEUE)
    assert (found.messages_current, found.messages_at_least) == (None, 5)


def test_administration_gives_the_current_depth_but_does_not_repeat_a_refused_request(transport):
    inquire = Mock(side_effect=[7, 4, ConfigurationError("refused")])
    administration = DepthAdministration(partial(depths.QueueDepths(transport, inquire, SYSTEM_CLOCK).get, fresh=True))
    assert [administration.statistics("orders").messages_current for _ in range(2)] == [7, 4]
    for _ in range(2):
        with pytest.raises(ConfigurationError, match="refused"):
            administration.statistics("orders")


def test_administration_refuses_every_other_call():
    for call in CALLS - {"statistics"}:
        with pytest.raises(UnsupportedFeatureError, match="except the statistics of one queue"):
            getattr(DepthAdministration(Mock()), call)("orders")


def test_query_that_outlasts_the_deadline_serves_a_later_call(transport):
    answer = Event()
    queues = depths.QueueDepths(transport, lambda *_: answer.wait(20) and 7, SYSTEM_CLOCK)
    assert queues.get(QUEUE, SYSTEM_CLOCK.deadline(0)) is None
    answer.set()
    assert queues.get(QUEUE, None).messages_current == 7


def test_backend_that_implements_only_queue_depth_gives_statistics(transport):
    queues = depths.QueueDepths(transport, lambda *_: 7, SYSTEM_CLOCK)
    backend = Mock(queue_depth=lambda queue, deadline: queues.get(queue, deadline), capabilities=Mock(depth_inquiry=True))
    assert Transport.administration(backend).statistics("orders").messages_current == 7
    assert transport.queue_depth(QUEUE, None) is None
