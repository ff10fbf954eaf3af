"""`DocumentHistory.reports` lists each key once, by time and state, and says what it cannot know."""

import logging
import time
import tracemalloc
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta

import fakeredis
import pytest

from jmsclient import ConfigurationError, HistoryUnavailableError
from jmsclient.errors import UnsupportedFeatureError
from jmsclient.history import Complete, DocumentHistory, Entry, RedisHistory, State, drops, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.scans import EntryPage, ScannedEntry
from jmsclient.history.steps import Ledger, StoredStep
from jmsclient.history.trigger_records import TriggerFacts, TriggerRecord
from jmsclient.trigger.state.work_item import separate_id
from tests.support.environment import needs_lua
from tests.support.history import FAKEREDIS, REAL
from tests.support.redis_forms import redis_url_in_form

ORDERS = "queue:///orders"
on_full_entries = pytest.mark.parametrize("history", ["memory", "sqlite", "sql", FAKEREDIS, *REAL], indirect=True)


class ScriptedScan(MemoryHistory):
    def __init__(self, pages):
        super().__init__()
        self.pages = pages

    def scan_entries(self, trigger, sources):
        return iter(self.pages)


def scanned(key, age, source="key", state=State.COMPLETED):
    return ScannedEntry(ORDERS, source, key, Entry(state=state, updated=age, started=age))


def complete(history, key, *, trigger=ORDERS, source="key", outcome="done"):
    history.complete(trigger, key, source=source, token="a", outcome=outcome)
    time.sleep(0.002)  # a report's times are in milliseconds


def start(history, trigger, history_ttl):
    record = TriggerRecord(history.notices, trigger, history_ttl=history_ttl, lease=30.0, wall=time.time)
    record.open(TriggerFacts(), '[["queue:///orders"], null, null]', is_new=False)
    record.announce(TriggerFacts())


def keys(history, trigger=None, **selection):
    return [report.key for report in history.reports(trigger, on_gap=str, **selection)]


def gaps(history, trigger=None, **selection):
    found = []
    list(history.reports(trigger, on_gap=found.append, **selection))
    return found


def without_times(report):
    decision = report.decision and replace(report.decision, at=None)
    return replace(report, started_at=None, updated_at=None, lease_until=None, decision=decision)


@on_full_entries
def test_listing_has_the_reports_of_the_keys(history):
    history.trust()  # a new Redis would refuse the record of a step
    odd, correction = "a}:b\\ \0*ü", separate_id("1", bytes(32))
    complete(history, "1", outcome="corrected")
    complete(history, correction, source="id_reused")
    complete(history, odd, source="uuid")
    history.claim(ORDERS, "running", token="a")
    history.claim(ORDERS, "abandoned", token="a", lease=0.0)
    history.park(ORDERS, "decided", token="a", envelope=b"x", reason="timeout")
    history.decide(ORDERS, "decided", "new", "ada")
    history.claim(ORDERS, "dropped", token="a")
    history.release(ORDERS, "dropped", token="a", to=State.FAILED, reason="in_doubt: timeout")
    complete(history, "dropped", source="JMSMessageID", outcome="dead_lettered")
    history.exchange([drops.recording(ORDERS, "dropped", history.lookup(ORDERS, "dropped"), "ada", 60.0)])
    history.exchange([Ledger(steps={"pay": StoredStep("done", 1.0, "A1")}).replacement(ORDERS, "1")])

    listed = list(history.reports(on_gap=str))

    assert {report.key for report in listed} == {"1", correction, odd, "running", "abandoned", "decided", "dropped"}
    shown = history.report(ORDERS, [report.key for report in listed])
    assert list(map(without_times, listed)) == list(map(without_times, shown))
    assert all(abs(one.updated_at - other.updated_at) < timedelta(seconds=5) for one, other in zip(listed, shown, strict=True))
    assert [(report.reused_key, report.steps[0].result) for report in listed[:2]] == [(None, "A1"), ("1", "A1")]
    assert keys(history, state="dropped") == ["dropped"]
    assert keys(history, state="dead-lettered") == []
    assert sorted(keys(history, state=["running", "decided"])) == ["decided", "running"]


@on_full_entries
def test_pages_of_several_triggers_merge_in_the_order_of_time(history, monkeypatch):
    for module in ("memory", "sql.scan", "redis.scan"):
        monkeypatch.setattr(f"jmsclient.history.{module}.SCAN_PAGE_SIZE", 2)
    expected = ["9", "", "7", "B", "a", "3", "é", "1"]
    for number, key in enumerate(expected):
        complete(history, key, trigger="bill*[s]" if number % 4 == 3 else ORDERS)
    assert keys(history) == expected
    assert keys(history, "bill*[s]") == ["B", "1"]
    assert keys(history, "orders") == ["9", "", "7", "a", "3", "é"]


@pytest.mark.parametrize("history", ["sql"], indirect=True)
def test_lease_that_was_renewed_beside_a_snapshot_is_running(history):
    history.claim(ORDERS, "1", source="key", token="a", lease=0.0)
    history.claim(ORDERS, "key:1", source="renewal", token="a")
    assert [(report.key, report.state) for report in history.reports(on_gap=str)] == [("1", "running")]


def test_consecutive_periods_neither_miss_nor_repeat_a_key(tmp_path):
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        for key in "123":
            complete(history, key)
        _, second, _ = history.reports(on_gap=str)
        assert (keys(history, before=second.updated_at), keys(history, since=second.updated_at)) == (["1"], ["2", "3"])


def test_key_is_listed_only_at_its_latest_entry_even_if_the_scan_repeats_it():
    pages = [
        EntryPage(100.0, [scanned("moved", 7200, "uuid"), scanned("twice", 60, state=State.PROCESSING), scanned("old", 7200)]),
        EntryPage(400.0, [scanned("moved", 330), scanned("twice", 310), scanned("set", 7400, "activation")]),
        EntryPage(400.0, [scanned("set", 320, "uuid", State.JOINED)]),
    ]
    with ScriptedScan(pages) as history:
        recent = [(each.key, each.state, len(each.others)) for each in history.reports(since=timedelta(hours=1), on_gap=str)]
    assert recent == [("moved", "completed", 1), ("twice", "completed", 0)]


@pytest.mark.parametrize("skew", [-86400.0, 0.0, 3600.0])
def test_times_do_not_depend_on_the_stores_clock(skew):
    with ScriptedScan([EntryPage(time.time() + skew, [scanned("1", 600)])]) as history:
        [report] = history.reports(since=timedelta(minutes=11), before=timedelta(minutes=9), on_gap=str)
    assert abs(datetime.now(UTC) - report.updated_at - timedelta(minutes=10)) < timedelta(seconds=30)


def test_period_takes_each_form_of_time():
    with open_history("memory:") as history:
        complete(history, "1")
        past = (date(2020, 1, 1), datetime(2020, 1, 1), datetime(2020, 1, 1, tzinfo=UTC), timedelta(days=1), 0)
        assert [(keys(history, since=each), keys(history, before=each)) for each in past] == [(["1"], [])] * len(past)


@pytest.mark.parametrize(
    "arguments",
    [
        {"since": "yesterday"},
        {"since": timedelta(days=-1)},
        {"before": float("nan")},
        {"since": timedelta(days=1), "before": timedelta(days=2)},
        {"state": "dead_lettered"},
        {"state": ["completed", "no record"]},
        {"state": 5},
        {"trigger": ["orders"]},
    ],
    ids=str,
)
def test_invalid_selection_is_refused_at_the_call(arguments):
    with open_history("memory:") as history, pytest.raises(ConfigurationError, match=next(iter(arguments))):
        history.reports(**arguments)


def test_store_without_a_scan_is_refused_at_the_call():
    class KeyValueStore(MemoryHistory):
        scan_entries = DocumentHistory.scan_entries

    with KeyValueStore() as history, pytest.raises(UnsupportedFeatureError, match="KeyValueStore cannot list"):
        history.reports()


def test_period_beyond_the_retention_is_named_even_if_all_keys_have_expired(tmp_path, caplog):
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        assert "has no record of any trigger" in gaps(history)[0]
        start(history, ORDERS, 86400.0)
        start(history, "bills", 7 * 86400.0)
        assert gaps(history, since=timedelta(hours=23)) == gaps(history, "bills", since=timedelta(days=2)) == []
        [gap] = gaps(history, since=timedelta(days=2))
        assert gap.startswith("trigger 'orders': history_ttl is 1 day, so the keys that ended before")
        complete(history, "1", trigger="unrecorded")
        with caplog.at_level(logging.WARNING):
            list(history.reports(since=timedelta(hours=1)))
        assert "'unrecorded': keys that are older than history_ttl are missing" in caplog.text


def test_data_loss_is_named_if_the_period_begins_before_it(tmp_path):
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        start(history, ORDERS, 86400.0)
        with history._file.transaction() as connection:
            connection.execute("INSERT INTO losses VALUES (?)", (history._file.now() - 3600,))
        [gap] = gaps(history, since=timedelta(hours=2))
        assert "may have lost data before" in gap
        assert gaps(history, since=timedelta(minutes=30)) == []


@pytest.mark.real
def test_compact_entries_of_the_period_are_counted(redis_url, tmp_path):
    with open_history(redis_url_in_form(redis_url, "compact"), namespace=tmp_path.name) as history:
        for key, outcome in enumerate(["done"] * 9 + ["dead_lettered"]):
            history.claim(ORDERS, str(key), token="a")
            history.complete(ORDERS, str(key), token="a", outcome=outcome)
        assert keys(history) == ["9"]
        assert "so 9 completed in this period cannot be listed" in gaps(history, "orders")[-1]
        assert "compact" not in str([gaps(history, before=timedelta(hours=1)), gaps(history, state="parked")])


@needs_lua
def test_redis_error_for_one_key_fails_the_listing(monkeypatch):
    with RedisHistory(fakeredis.FakeRedis()) as history:
        complete(history, "1")
        monkeypatch.setattr("jmsclient.history.redis.scan.lookup_requests_for", lambda keys: [("HMGET",), ("PTTL", keys[0])])
        with pytest.raises(HistoryUnavailableError):
            keys(history)


@pytest.mark.real
def test_redis_call_reads_at_most_1000_entries(redis_url, tmp_path, monkeypatch):
    with open_history(redis_url, namespace=tmp_path.name) as history:
        history.exchange([Complete(trigger=ORDERS, id=str(key), token="a") for key in range(2500)])
        execute, sizes = history._connections.execute, []

        def counting(pool, requests):
            sizes.append(sum(len(each) - 1 if each[0] == "EXISTS" else each[0] == "HMGET" for each in requests))
            return execute(pool, requests)

        monkeypatch.setattr(history._connections, "execute", counting)
        assert sorted(map(int, keys(history))) == list(range(2500))
    assert max(sizes) <= 1000
    assert sum(sizes) < 2 * 2500 + 50  # each entry, and its steps


@pytest.mark.slow
def test_memory_does_not_grow_with_the_entries():
    def peak(pages):
        scan = (EntryPage(0.0, [scanned(f"{page}-{key}", key) for key in range(500)]) for page in range(pages))
        with ScriptedScan(scan) as history:
            tracemalloc.start()
            try:
                assert sum(1 for _ in history.reports(on_gap=str)) == pages * 500
                return tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

    assert peak(12) < 1.3 * peak(3)
