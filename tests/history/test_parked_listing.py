"""The built-in stores list parked messages in the order of parking, through an index, and also without it."""

import sqlite3
import time
from contextlib import closing, contextmanager
from itertools import islice
from uuid import uuid4

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.history import Claim, Complete, Decide, DocumentHistory, Park, Release, SqlHistory, State, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.paging import SMALL_ENVELOPE_BYTES
from jmsclient.history.redis.store import RedisHistory
from jmsclient.history.sql import parked, tables
from jmsclient.history.sql.statements import PARKED_INDEX
from jmsclient.testing.history_conformance.listing_checks import ListingChecks

pytestmark = pytest.mark.rule("TR-34")
IDS = [str(number * 7 % 12) for number in range(12)]


def ids(messages):
    return [message.id for message in messages]


def park_all(history, names=IDS):
    history.exchange([Park(trigger="orders", id=id_, token="parker", envelope=b"x", reason="timeout") for id_ in names])


def decide_all(history, names=IDS):
    history.exchange([Decide(trigger="orders", id=id_, token="", decision="new", by="operator") for id_ in names])


def drop_index(history):
    with history._writing() as driver:
        driver.execute(f"DROP INDEX {PARKED_INDEX}")


def has_index(history):
    with history._reading() as driver:
        return not tables.missing(driver, [PARKED_INDEX])


def test_one_batch_keeps_its_order_however_it_is_decided(history):
    park_all(history)
    assert ids(history.in_doubt()) == ids(history.scan_parked(page_size=5)) == IDS
    decide_all(history, sorted(IDS))
    assert ids(history.decided("orders")) == ids(history.scan_parked(decided=True, page_size=5)) == IDS


def test_long_listing_keeps_the_order_of_parking(history):
    names = [str(number) for number in range(250)]
    park_all(history, names)
    assert ids(history.in_doubt()) == names


def test_poll_passes_running_messages_and_keeps_the_place_of_a_retry(history):
    park_all(history)
    decide_all(history)
    history.exchange([Claim(trigger="orders", id=id_, token="worker", decided=True) for id_ in IDS[:4]])
    history.exchange([Release(trigger="orders", id=IDS[1], token="worker", to=State.RETRYING)])
    assert ids(history.decided("orders", limit=3)) == [IDS[1], *IDS[4:6]]


def test_scan_passes_messages_that_share_a_time(history):
    """An older release gives one time to all messages of a batch."""
    if not isinstance(history, RedisHistory | MemoryHistory):
        history._parking_clock.next = lambda now: 1000.5
    park_all(history)
    if isinstance(history, RedisHistory):
        client, index = history._servers._client, history._keys.index("orders")
        for key in client.zrange(index, 0, -1):
            client.zadd(index, {key: 1000})
            client.hset(key, "p", 1000)
    for decided in (False, True):
        seen, cursor = [], ""
        while page := list(islice(history.scan_parked(decided=decided, after=cursor, page_size=5), 5)):
            seen, cursor = seen + ids(page), page[-1].cursor
            decide_all(history, ids(page))
        assert sorted(seen) == sorted(IDS)


@pytest.mark.slow_except(1)
def test_slow_reader_gets_the_true_time_of_parking(history):
    names = [str(number) for number in range(101)]
    park_all(history, names)
    parked_at = time.time()
    decide_all(history, names)
    history.exchange([Claim(trigger="orders", id=id_, token="worker", decided=True) for id_ in names])
    pending = history.list_pending()
    next(pending)
    time.sleep(1.0)
    *_, last = pending
    assert last.read_at - last.age < parked_at + 0.9


ENVELOPES = {"small": b"s", "large": b"l" * (SMALL_ENVELOPE_BYTES + 1), "empty": b""}


def park_mixed_sizes(history):
    history.exchange(
        [Park(trigger="orders", id=id_, token="parker", envelope=data, reason="timeout") for id_, data in ENVELOPES.items()]
    )


def envelopes(messages):
    return {message.id: message.envelope for message in messages}


def test_scripts_get_whole_messages_of_any_size(history):
    park_mixed_sizes(history)
    assert envelopes(history.in_doubt()) == envelopes(history.scan_parked()) == ENVELOPES
    assert history.get("orders", "large").envelope == ENVELOPES["large"]
    decide_all(history, ENVELOPES)
    assert envelopes(history.decided()) == envelopes(history.scan_parked(decided=True)) == ENVELOPES
    history.exchange([Claim(trigger="orders", id=id_, token="worker", decided=True) for id_ in ENVELOPES])
    assert envelopes(history.scan_pending()) == ENVELOPES


def test_listings_leave_out_envelopes_until_they_are_fetched(history, request):
    park_mixed_sizes(history)
    bare = list(history.list_parked())
    decide_all(history, ENVELOPES)
    polled = history.list_decided("orders")
    assert envelopes(map(history.with_envelope, bare)) == envelopes(map(history.with_envelope, polled)) == ENVELOPES
    if not isinstance(history, MemoryHistory):
        assert not any(message.has_envelope for message in (*bare, polled[1]))
        assert polled[0].has_envelope or "mysql" in request.node.name  # a slow MySQL leaves out small envelopes too
        history.exchange([Claim(trigger="orders", id="large", token="worker", decided=True)])
        assert envelopes(history.list_pending()) == {"large": b""}
        history.complete("orders", "large", token="worker")
        assert history.with_envelope(polled[1]) is None


def test_page_size_must_be_positive():
    with MemoryHistory() as history, pytest.raises(ConfigurationError, match="page_size=0"):
        history.scan_parked(page_size=0)


def test_work_on_sqlite_does_not_grow_with_the_backlog(tmp_path, monkeypatch):
    monkeypatch.setattr(parked, "EXACT_COUNT", 100)
    steps = []

    def work(history):
        steps.clear()
        assert ids(history.find_parked("7")) == ["7"]
        assert len(list(islice(history.scan_parked(page_size=10), 10))) == 10
        assert ids(history.decided("orders")) == ["last"]
        return len(steps), history.count_parked()

    def reading():
        with history._reading() as driver:
            driver.raw.set_progress_handler(lambda: steps.append(1), 50)
            yield driver

    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        history._parked_index._reading = contextmanager(reading)
        park_all(history, [*map(str, range(100)), "last"])
        decide_all(history, ["last"])
        few_steps, few = work(history)
        park_all(history, map(str, range(100, 1000)))
        many_steps, many = work(history)
    assert (few.messages, few.exact, many.messages, many.exact) == (100, True, 1000, True)
    assert 0 < many_steps < 1.5 * few_steps


@pytest.mark.parametrize("turns", ["ab" * 6, "a" * 5 + "b" * 20 + "a"], ids=["alternating", "late straggler"])
def test_large_count_on_sqlite_leaves_out_other_triggers(tmp_path, monkeypatch, turns):
    monkeypatch.setattr(parked, "EXACT_COUNT", 3)
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        for number, trigger in enumerate(turns):
            token = history.claim(trigger, str(number), source="uuid").token
            history.park(trigger, str(number), source="uuid", token=token, envelope=b"copy", reason="abandoned")
        assert (history.count_parked("a").messages, history.count_parked().messages) == (6, len(turns))


def test_batch_in_a_sqlite_file_of_an_older_release_keeps_its_order(tmp_path):
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        history._parking_clock.next = lambda now: 1000.5
        park_all(history)
    with closing(sqlite3.connect(tmp_path / "history.db")) as connection:
        connection.execute(f"DROP INDEX {PARKED_INDEX}")
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        assert ids(history.in_doubt()) == IDS


@pytest.mark.parametrize(
    ("create", "small_table", "is_added", "warnings"), [(True, 50, True, 0), (True, 5, False, 1), (False, 50, False, 0)]
)
def test_older_table_gets_the_index_only_if_it_is_small(tmp_path, monkeypatch, events, create, small_table, is_added, warnings):
    monkeypatch.setattr(parked, "SMALL_TABLE", small_table)
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        park_all(history)
        drop_index(history)
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db"), create=create) as history:
        assert ids(history.scan_parked(page_size=5)) == IDS
        assert has_index(history) is is_added
    assert sum(event.name == "history_index_missing" for event in events) == warnings


class TestWithoutTheIndex(ListingChecks):
    @pytest.fixture
    def history(self, tmp_path):
        with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
            drop_index(history)
            yield history


class TestHistoryWithoutTheCalls(ListingChecks):
    @pytest.fixture
    def history(self):
        class ReleasedHistory(MemoryHistory):
            scan_parked = DocumentHistory.scan_parked
            count_parked = DocumentHistory.count_parked
            find_parked = DocumentHistory.find_parked

        with ReleasedHistory() as history:
            yield history


@pytest.mark.real
@pytest.mark.parametrize(("kind", "driver"), [("postgresql", "asyncpg"), ("mysql", "aiomysql")])
def test_server_finds_its_index_and_estimates_a_large_count(request, monkeypatch, kind, driver):
    pytest.importorskip(driver)
    asyncio = pytest.importorskip("sqlalchemy.ext.asyncio")
    monkeypatch.setattr(parked, "EXACT_COUNT", 5)
    engine = asyncio.create_async_engine(request.getfixturevalue(f"{kind}_url").replace(":", f"+{driver}:", 1))
    with SqlHistory(engine, namespace=uuid4().hex) as history:
        park_all(history)
        count = history.count_parked()
        assert (count.messages > 5, count.exact, has_index(history)) == (True, False, True)


def test_decided_messages_are_claimed_and_completed_in_groups(history):
    names = ["a", 'b\\"\0é', "c", "d"]
    history.exchange([Claim(trigger="orders", id=id_, token="parker", body_hash=b"\0\xff") for id_ in names])
    park_all(history, names)
    decide_all(history, names)
    claims = [Claim(trigger="orders", id=id_, token="worker", decided=True) for id_ in names]
    completions = [Complete(trigger="orders", id=id_, token="worker") for id_ in names]
    stranger = Complete(trigger="orders", id="c", token="another worker")
    assert all(reply.done for reply in history.exchange(claims[:3]))
    assert [reply.done for reply in history.exchange([*completions[:2], stranger, claims[3]])] == [True, True, False, True]
    assert all(reply.done for reply in history.exchange(completions[2:]))
    entries = history.lookup_many("orders", [(id_, "JMSMessageID") for id_ in names])
    assert {(entry.state, entry.attempt, entry.body_hash, entry.decided_by) for entry in entries} == {
        (State.COMPLETED, 2, b"\0\xff", "operator")
    }
    if isinstance(history, SqlHistory):
        with history._reading() as driver:
            assert not driver.execute("SELECT id FROM jmsclient_parked WHERE namespace = ?", (history.namespace,)).rows
