"""Tests consumers and triggers on a provider that behaves like a JMS client: it commits whole sessions and allows few unsettled
messages.
"""

from dataclasses import replace

import pytest

from jmsclient import AcknowledgeMode, ConfigurationError, Message, Worker, connect
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from tests.support.waiting import wait_until

Q = "queue:///orders"
JMS = replace(DEFAULT_CAPABILITIES, transactions=True, commit_takes_delivered=True, prefetch_by_default=False, max_unsettled=8)


def hint(settings):
    return list[Message] if "batch" in settings else Message


@pytest.fixture
def backend():
    with ScriptedBackend(JMS) as scripted:
        scripted.deliver(Q, [Message(str(number // 2), properties={"uuid": f"u{number // 2}"}) for number in range(40)])
        yield scripted


@pytest.mark.parametrize(
    ("mode", "prefetch", "window"), [("AUTO", None, 0), ("AUTO", 8, 8), ("TRANSACTED", 50, 0), ("CLIENT", 50, 0), ("DUPS_OK", 5, 0)]
)
def test_consumer_prefetches_only_in_auto_mode_with_an_explicit_prefetch(backend, mode, prefetch, window):
    with connect(backend.url) as connection:
        assert (
            connection.create_session(AcknowledgeMode[mode]).create_consumer(Q, prefetch=prefetch)._core.intake.buffer.window
            == window
        )


@pytest.mark.parametrize("settings", [{}, {"prefetch": 5}, {"batch": 4}])
def test_transacted_trigger_commits_without_redeliveries(backend, settings):
    worker, calls = Worker(backend.url, history="memory:"), []

    @worker.trigger(Q, transacted=True, **settings)
    def book(message: hint(settings)):
        calls.append(message)

    with worker:
        wait_until(lambda: worker.triggers[Q].counters["duplicate"] >= 20)
    assert len(calls) == 20
    assert [settlement.delivery_count for settlement in backend.settlements] == [1] * 40


def test_trigger_fetches_no_more_than_handlers_can_run(backend):
    worker, held = Worker(backend.url), []

    @worker.trigger(Q, concurrency=3)
    def book(message: Message):
        held.append(len(backend.unsettled(Q)))

    with worker:
        wait_until(lambda: len(held) == 40)
    assert max(held) <= 3


@pytest.mark.parametrize("settings", [{"concurrency": 9}, {"prefetch": 9}, {"concurrency": 3, "batch": 3}])
def test_trigger_is_rejected_if_it_needs_more_unsettled_messages_than_the_provider_allows(backend, settings):
    worker = Worker(backend.url)

    @worker.trigger(Q, **settings)
    def book(message: hint(settings)):
        pass

    with pytest.raises(ConfigurationError, match=r"needs 9 .* allows 8"), worker:
        pass


def test_consumer_is_rejected_if_it_needs_more_unsettled_messages_than_the_provider_allows(backend):
    with connect(backend.url) as connection, pytest.raises(ConfigurationError, match="allows 8"):
        connection.create_session().create_consumer(Q, prefetch=9)
