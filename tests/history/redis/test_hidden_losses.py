"""A Redis history notices lost writes without a run id, raises no false alarm, and keeps a loss as a state (TR-53)."""

import math
import time
from contextlib import ExitStack

import fakeredis
import pytest
import redis

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Claim, open_history
from jmsclient.history.commands import CommandBatch
from jmsclient.history.forget import forget
from jmsclient.history.redis import RedisHistory
from tests.support.environment import needs_lua
from tests.support.recorded import named
from tests.support.servers.redis_cluster import cluster, cluster_url  # noqa: F401
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-53")
TRIGGER = "orders"


@pytest.fixture(autouse=True)
def _check_at_each_poll(monkeypatch):
    monkeypatch.setattr("jmsclient.history.redis.store.MARK_REFRESH_INTERVAL", 0)


class Site:
    """Opens histories on servers whose data can go back to a snapshot, while their run ids and connections stay."""

    def __init__(self, stack, connect, executors):
        self._stack, self._connect, self._executors = stack, connect, executors

    def open(self, namespace="shop"):
        return self._stack.enter_context(self._connect(namespace))

    def trusted(self, namespace="shop"):
        history = self.open(namespace)
        history.trust([TRIGGER])
        return history

    def snapshot(self):
        self._saved = [[(key, execute("DUMP", key)) for key in execute("KEYS", "*")] for execute in self._executors]

    def flush(self):
        for execute in self._executors:
            execute("FLUSHALL")

    def fail_over(self):
        self.flush()
        for execute, saved in zip(self._executors, self._saved, strict=True):
            for key, value in saved:
                execute("RESTORE", key, 0, value)

    def change_mark(self, field, value):
        for execute in self._executors:
            for key in execute("KEYS", "jmsclient:mark*"):
                execute("HSET", key, field, value)

    def evict(self):
        for execute in self._executors:
            for key in execute("KEYS", "jmsclient:entry:*"):
                execute("DEL", key)


@pytest.fixture(
    params=[
        pytest.param("fakeredis", marks=needs_lua),
        *(pytest.param(kind, marks=pytest.mark.real) for kind in ("full", "compact", "cluster")),
    ]
)
def site(request, start_redis):
    with ExitStack() as stack:
        if request.param == "fakeredis":
            server = fakeredis.FakeServer()
            execute = fakeredis.FakeRedis(server=server).execute_command
            yield Site(stack, lambda name: RedisHistory(fakeredis.FakeRedis(server=server), namespace=name), [execute])
            return
        nodes = request.getfixturevalue("cluster") if request.param == "cluster" else [start_redis()]
        url = cluster_url(nodes) if request.param == "cluster" else f"{nodes[0].url}?compact={request.param == 'compact'}"
        site = Site(stack, lambda name: open_history(url, namespace=name), [node.execute for node in nodes])
        site.flush()
        yield site


def complete(history, id_, **more):
    history.complete(TRIGGER, id_, token=history.claim(TRIGGER, id_).token, **more)


def is_cautious(history):
    return not history.exchange([Claim(trigger=TRIGGER, id="unknown", token="t", delivery_count=2)])[0].done


def has_alarm(history):
    history.decided(TRIGGER)
    return history.seconds_since_loss(TRIGGER) < math.inf


def losses(events):
    return [event for event in named(events, "history_lost") if event.fields["reason"] == "changed"]


WRITES = {
    "completion": lambda history: complete(history, "2"),
    "claim": lambda history: history.claim(TRIGGER, "2"),
    "parked message": lambda history: history.park(TRIGGER, "2", token="t", envelope=b"", reason="timeout"),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("notices", [is_cautious, has_alarm])
def test_lost_write_is_noticed_by_the_next_call(site, events, write, notices):
    history = site.trusted()
    complete(history, "1")
    site.snapshot()
    WRITES[write](history)
    site.fail_over()
    assert notices(history)
    assert has_alarm(history)
    assert has_alarm(site.open())
    assert len(losses(events)) == 1


def test_writes_of_another_worker_do_not_hide_a_loss(site, monkeypatch):
    monkeypatch.setattr("jmsclient.history.redis.loss.STAMP_FIELDS", 2**60)
    history, other = site.trusted(), site.open()
    site.snapshot()
    complete(history, "1")
    site.fail_over()
    complete(other, "2")
    assert is_cautious(history)
    assert is_cautious(other)


@pytest.mark.parametrize("lose", [Site.fail_over, Site.flush])
def test_worker_that_notices_late_does_not_undo_trust(site, lose):
    first, late = site.trusted(), site.open()
    site.snapshot()
    complete(first, "1"), complete(late, "2")
    lose(site)
    assert has_alarm(first)
    site.trusted()
    assert [has_alarm(late), has_alarm(first), is_cautious(late)] == [False, False, False]


def test_workers_that_lost_writes_record_one_loss(site):
    first, late = site.trusted(), site.open()
    site.snapshot()
    complete(first, "1"), complete(late, "2")
    site.fail_over()
    assert [has_alarm(first), has_alarm(late)] == [True, True]
    assert first.lost_at(TRIGGER) == late.lost_at(TRIGGER)


def test_trust_of_release_0_5_ends_a_loss_of_writes(site):
    history = site.trusted()
    site.snapshot()
    complete(history, "1")
    site.fail_over()
    assert has_alarm(history)
    site.change_mark("l", 0)
    assert [has_alarm(history), has_alarm(history)] == [False, False]


def test_loss_is_noticed_after_the_servers_clock_went_back(site):
    history = site.trusted()
    site.change_mark("t", int((time.time() + 3600) * 1e6))
    complete(history, "1")
    site.snapshot()
    complete(history, "2")
    site.fail_over()
    assert has_alarm(history)


def test_replies_that_are_read_out_of_order_do_not_hide_a_loss(site):
    history = site.trusted()
    complete(history, "0")  # loads the script, so that the next call runs before its reply is read
    earlier = history.begin([CommandBatch.of(Claim(trigger=TRIGGER, id="1", token="t"))])
    wait_until(lambda: history.lookup(TRIGGER, "1"))
    site.snapshot()
    complete(history, "2")
    earlier.replies()
    site.fail_over()
    assert has_alarm(history)


def test_age_of_a_loss_counts_from_the_loss(site):
    history = site.trusted()
    an_hour_ago = int((time.time() - 3600) * 1e6)
    site.change_mark("l", an_hour_ago), site.change_mark("a", an_hour_ago)
    assert has_alarm(history)
    assert 3599 < history.seconds_since_loss(TRIGGER) < 7200


@needs_lua
def test_poll_of_an_unresponsive_server_waits_for_one_timeout(monkeypatch):
    def time_out(connection, command, check_health=True):
        attempts.append(command)
        raise redis.exceptions.TimeoutError

    attempts, client = [], fakeredis.FakeRedis()
    with RedisHistory(client) as history:
        history.decided(TRIGGER)
        monkeypatch.setattr(client.connection_pool.connection_class, "send_packed_command", time_out)
        with pytest.raises(HistoryUnavailableError):
            history.decided(TRIGGER)
    assert len(attempts) == 1


def test_entries_that_end_normally_are_no_loss(site, events, monkeypatch):
    monkeypatch.setattr("jmsclient.history.redis.loss.STAMP_FIELDS", 1)  # all histories share one stamp
    history, other, billing = site.trusted(), site.open(), site.trusted("billing")
    complete(history, "expires", history_ttl=0.01)
    wait_until(lambda: history.lookup(TRIGGER, "expires") is None)
    assert not has_alarm(history)
    complete(history, "forgotten")
    forget(other, TRIGGER, "forgotten", "ann")
    assert not has_alarm(history)
    history.release(TRIGGER, "released", token=history.claim(TRIGGER, "released").token)
    complete(billing, "evicted"), complete(history, "evicted")
    site.evict()
    assert not any(map(has_alarm, (history, other, billing)))
    site.snapshot()
    site.fail_over()  # to a replica that has every write
    assert not any(map(has_alarm, (history, other, billing)))
    assert not is_cautious(history)
    assert losses(events) == []


def test_new_history_is_no_alarm_until_it_is_emptied(site):
    first, second = site.open(), site.open()
    assert is_cautious(first)
    assert [has_alarm(first), has_alarm(second)] == [False, False]
    site.flush()
    assert not has_alarm(site.open())  # this history cannot know better
    assert has_alarm(second)
    assert has_alarm(site.open())


@pytest.mark.real
def test_unknown_run_id_is_not_a_changed_one(start_redis, events):
    server = start_redis()
    server.execute("ACL", "SETUSER", "app", "on", ">secret", "allkeys", "+@all", "-@dangerous")
    with open_history(server.url) as admin, open_history(server.url.replace("//", "//app:secret@")) as app:
        for truster in (admin, app):
            truster.trust()
            assert not any(map(is_cautious, (app, admin, app, admin)))
        assert losses(events) == []
        server.execute("SAVE")
        server.restart()
        with open_history(server.url) as later:
            assert has_alarm(later)


@pytest.mark.real
def test_run_id_of_a_connection_that_outlived_a_failover_is_no_loss(start_redis):
    with open_history(start_redis().url) as history:
        history.trust()
        with history._connections.connection(history._servers.pool("")) as connection:
            history._connections.server_info(connection)["run_id"] = "0" * 40
        assert not is_cautious(history)
