"""Tests that administration through a store's socket has the same results and errors as local administration (IF-15, IF-35)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import (
    ConfigurationError,
    DestinationPausedError,
    IllegalStateError,
    InvalidDestinationError,
    InvalidSelectorError,
)
from jmsclient.transport.contract import RETRY, Outcome, Verb
from tests.support.embedded.attach import AttachedClient, open_store
from tests.support.embedded.client import Client


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


@pytest.fixture
def holder(store: Path) -> Iterator[Client]:
    with open_store(store) as client:
        yield client


def test_remote_administration_results_match_local_results(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("a", "b", priority=7)
    remote, local = attached.transport.administration(), holder.admin
    assert remote.statistics("q") == local.statistics("q")
    assert remote.destinations() == local.destinations()
    assert [info.message_id for info in remote.messages("q", state="visible")] == [info.message_id for info in local.messages("q")]
    assert remote.pause_consumption(Queue("q")) is True
    assert remote.pause_consumption("q") is False
    remote.create_queue("rest", messages_maximum=5, default_read_ahead="yes", redelivery_delay_maximum=2.0)
    ids = [info.message_id for info in local.messages("q")]
    result = remote.move("q", "rest", message_ids=[str(ids[0]), "ID:unknown"])
    assert result.done == (ids[0],)
    assert result.refused == (("ID:unknown", "not there"),)
    assert remote.drain("q").done == (ids[1],)


@pytest.mark.parametrize(
    ("call", "error"),
    [
        pytest.param(lambda remote: remote.statistics("nowhere"), InvalidDestinationError, id="missing"),
        pytest.param(lambda remote: remote.statistics("topic:nowhere"), InvalidDestinationError, id="malformed"),
        pytest.param(lambda remote: remote.drain("q"), IllegalStateError, id="wrong state"),
        pytest.param(lambda remote: remote.messages("q", "n >"), InvalidSelectorError, id="selector"),
        pytest.param(lambda remote: remote.create_queue("x", messages_maximum=-7), ConfigurationError, id="value"),
        pytest.param(lambda remote: remote.statistics({"q"}), ConfigurationError, id="no destination at all"),
        pytest.param(lambda remote: remote.statistics(), TypeError, id="too few"),
        pytest.param(lambda remote: remote.create_queue("x", nonsense=1), TypeError, id="unknown"),
        pytest.param(lambda remote: remote.recover_stuck("nobody"), InvalidDestinationError, id="nobody"),
    ],
)
def test_remote_administration_errors_match_local_errors(holder: Client, store: Path, call: object, error: type[Exception]) -> None:
    attached = AttachedClient(store)
    attached.send("a")
    with pytest.raises(error) as caught:
        call(attached.transport.administration())  # type: ignore[operator]
    assert type(caught.value) is error
    assert holder.states() == [("visible", 0)]


def test_paused_destination_rejects_attached_send(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("a")
    attached.transport.administration().pause_production("q")
    with pytest.raises(DestinationPausedError):
        attached.send("b")


def test_attached_dead_letter_carries_outcome_properties(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("seen", "unseen")
    receiver, arrivals = attached.take(2)
    receiver.handing_over(arrivals[:1])
    receiver.settle(arrivals, Outcome(verb=Verb.DEAD_LETTER, reason="why", properties={"n": 5}))
    attached.session.flush(None)
    dead = attached.take(2, "DLQ")[1]
    assert [arrival.content.properties()["n"] for arrival in dead] == [5, 5]


def test_attached_retry_increments_delivery_count(holder: Client, store: Path) -> None:
    attached = AttachedClient(store)
    attached.send("a")
    receiver, arrivals = attached.take(1)
    receiver.handing_over(arrivals)
    receiver.settle(arrivals, RETRY)
    attached.session.flush(None)
    assert holder.states() == [("visible", 1)]
