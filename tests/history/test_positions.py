"""Tests the stored position of a stream subscription, and its lease, on every history."""

import pytest

from jmsclient.history import positions
from jmsclient.history.positions import PositionLease
from tests.support.waiting import wait_until


@pytest.fixture
def lease(history):
    def create(owner, seconds=300.0, subscription="billing", stream="queue:///events"):
        return PositionLease(history, subscription, stream, owner=owner, seconds=seconds)

    return create


def test_position_passes_to_next_consumer_after_release(history, lease):
    first, second = lease("a"), lease("b")
    assert first.acquire() == ""
    assert first.save("5")
    assert (second.acquire(), second.holder) == (None, "a")
    assert lease("b", subscription="audit").acquire() == lease("b", stream="queue:///other").acquire() == ""
    first.release("7")
    history.purge_expired()
    assert second.acquire() == second.acquire() == "7"
    assert history.in_doubt() == history.decided() == []


def test_former_consumer_cannot_overwrite_position(lease):
    first, second = lease("a", seconds=0.01), lease("b")
    first.acquire()
    first.save("5")
    wait_until(lambda: second.acquire() == "5")
    assert not first.save("6")
    second.release("9")
    first.release("6")
    assert first.acquire() == "9"


def test_position_survives_consumers_that_die_before_saving(lease, monkeypatch):
    monkeypatch.setattr(positions, "is_dead", lambda owner: owner == "dead")
    first = lease("dead")
    first.acquire()
    first.save("5")
    assert [lease(owner).acquire() for owner in ("dead", "dead", "alive", "other")] == ["5", "5", "5", None]


def test_statistics_count_positions_apart_from_messages(history, lease):
    saved, unsaved = lease("a"), lease("b", subscription="audit")
    saved.acquire()
    saved.release("5")
    unsaved.acquire()
    assert history.statistics() == {"position": 2}
