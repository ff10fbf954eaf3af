"""A worker that is known to be unable to work receives nothing, so that restarts do not use up the broker's delivery limit."""

from contextlib import contextmanager
from uuid import uuid4

import pytest

from jmsclient import HistoryUnavailableError, InDoubtError, Retry, TransientError, TriggerOptions, Worker, connect
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.history.trigger_records import RecordedSuspension, TriggerFacts, TriggerRecord, read_facts
from jmsclient.worker.trigger_records import LocalNoticeBoard
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-60")
ORDERS = ["tea", "rum", "gin"]


class Shop:
    """A service whose provider and history can be down. Its monitor is called only when a worker starts."""

    def __init__(self, url, history, monkeypatch):
        self.url, self.history = url, history
        self.error = TransientError
        self.is_history_down = False
        self.bought, self.monitor_calls = [], 0
        for owner, name in [(history, "exchange"), (history, "lookup_many"), (history.notices, "read"), (history.notices, "post")]:
            monkeypatch.setattr(owner, name, self._unless_down(getattr(owner, name)))

    def _unless_down(self, call):
        def guarded(*arguments, **keywords):
            if self.is_history_down:
                raise HistoryUnavailableError("switched off")
            return call(*arguments, **keywords)

        return guarded

    def buy(self, order: str):
        if self.error is not None:
            raise self.error("the provider is down")
        self.bought.append(order)

    def is_up(self):
        self.monitor_calls += 1
        return self.error is None

    @contextmanager
    def deployed(self, **settings):
        breaker = {"retry": Retry(1, first=0.001), "on_retry_failure": "suspend", "monitor": self.is_up}
        worker = Worker(self.url, history=self.history)
        worker.trigger("orders", **breaker | {"options": TriggerOptions(monitor_interval=3600)} | settings)(self.buy)
        with worker:
            yield worker.triggers["orders"]

    def suspend(self, **settings):
        with self.deployed(**settings) as trigger:
            wait_until(lambda: trigger.reason == "retry_failure")

    @property
    def recorded(self):
        return read_facts(self.history.notices)["queue:///orders"].suspension


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.005)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.MAX_SUSPENDED_PROBE_DELAY", 0.005)
    url = f"embedded:{uuid4().hex}"
    with connect(url) as connection, SqliteHistory(tmp_path / "history.db") as history:
        for order in ORDERS:
            connection.send("orders", order)
        yield Shop(url, history, monkeypatch)


@pytest.mark.parametrize("settings", [{}, {"transacted": True}, {"transacted": True, "concurrency": 3}], ids=str)
def test_restarted_worker_receives_only_once_its_monitor_says_yes(shop, settings):
    shop.suspend(**settings)
    for restarts in (1, 2):
        with shop.deployed(**settings) as trigger:
            wait_until(lambda: shop.monitor_calls == restarts)  # noqa: B023
            assert (trigger.reason, trigger.buffer["fetched"]) == ("retry_failure", 0)
    shop.error = None
    with shop.deployed(**settings):
        wait_until(lambda: len(shop.bought) == len(ORDERS))
    assert (sorted(shop.bought), shop.recorded) == (sorted(ORDERS), None)


def test_trial_outlasts_a_restart(shop):
    shop.error = InDoubtError
    shop.suspend(suspend_after=1)
    parked_before = len(shop.history.in_doubt())
    with shop.deployed(monitor=lambda: True) as trigger:
        wait_until(lambda: trigger.counters["parked"] and trigger.reason == "retry_failure")
    assert (len(shop.history.in_doubt()), shop.recorded) == (parked_before + 1, RecordedSuspension.BEFORE_TRIAL)


def test_operator_overrules_a_broken_monitor(shop):
    shop.suspend()
    shop.error = None
    with shop.deployed(monitor=lambda: 1 / 0) as trigger:
        wait_until(lambda: trigger.reason == "retry_failure")
        trigger.resume("operator")
        wait_until(lambda: shop.bought == ORDERS)
    assert shop.recorded is None


def test_resume_deletes_the_suspension_that_another_worker_has_recorded(shop):
    with shop.deployed(selector="uuid = 'none'") as idle:
        shop.suspend()
        assert shop.recorded is RecordedSuspension.PLAIN
        idle.resume("operator")
        wait_until(lambda: shop.recorded is None)


def test_start_without_a_monitor_runs_and_deletes_the_suspension(shop):
    shop.suspend()
    shop.error = None
    with shop.deployed(monitor=None):
        wait_until(lambda: shop.bought == ORDERS)
    assert shop.recorded is None


def test_suspension_that_no_monitor_can_end_is_not_recorded(shop):
    shop.suspend(monitor=None)
    assert shop.recorded is None


def test_suspension_by_the_application_is_not_recorded(shop):
    with shop.deployed(selector="uuid = 'none'") as trigger:
        trigger.suspend()
        wait_until(lambda: trigger.reason == "application")
    assert shop.recorded is None


def test_refresh_repeats_a_lost_write_and_restores_a_lost_suspension(monkeypatch):
    def refuse(*arguments):
        raise HistoryUnavailableError("switched off")

    def recorded_after(change, *, is_lost):
        with monkeypatch.context() as patch:
            if is_lost:
                patch.setattr(board, "post", refuse)
            change()
        record.refresh(read_facts(board)["orders"], is_consuming=False)
        return read_facts(board)["orders"].suspension

    board = LocalNoticeBoard()
    record = TriggerRecord(board, "orders", history_ttl=60, lease=1, wall=lambda: 0.0, has_monitor=True)
    record.open(TriggerFacts(), "orders", is_new=False)
    assert recorded_after(lambda: record.suspension.note(RecordedSuspension.PLAIN), is_lost=True) is RecordedSuspension.PLAIN
    assert recorded_after(board._texts.clear, is_lost=False) is RecordedSuspension.PLAIN
    assert recorded_after(record.suspension.note_resume, is_lost=True) is None


def test_lane_that_reaches_its_history_after_a_resume_finds_no_suspension():
    record = TriggerRecord(LocalNoticeBoard(), "orders", history_ttl=60, lease=1, wall=lambda: 0.0, has_monitor=True)
    record.open(TriggerFacts(suspension=RecordedSuspension.PLAIN), "orders", is_new=False)
    assert record.suspension.found is RecordedSuspension.PLAIN
    record.suspension.note_resume()
    assert record.suspension.found is None


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("was_suspended", [False, True])
def test_worker_that_starts_without_its_history_receives_only_once_it_can_work(shop, was_suspended):
    if was_suspended:
        shop.suspend()
    else:
        shop.error = None
    shop.is_history_down = True
    with shop.deployed() as trigger:
        wait_until(lambda: trigger.counters["store_errors"] > 2)
        assert (trigger.reason, trigger.buffer["fetched"]) == ("history_unavailable", 0)
        shop.is_history_down = False
        if was_suspended:
            wait_until(lambda: shop.monitor_calls and trigger.reason == "retry_failure")
            assert trigger.buffer["fetched"] == 0
            shop.error = None
            trigger.resume()
        wait_until(lambda: shop.bought == ORDERS)


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("settings", [{"history_unavailable": "run"}, {"non_persistent": "bypass"}], ids=str)
def test_trigger_that_can_run_without_its_history_does_not_wait_for_it(shop, settings):
    shop.is_history_down = True
    prices = []

    def show(price: str):
        prices.append(price)

    worker = Worker(shop.url, history=shop.history)
    worker.trigger("prices", **settings)(show)
    with worker, connect(shop.url) as connection:
        connection.send("prices", "17", persistent=False)
        wait_until(lambda: prices == ["17"])
        shop.is_history_down = False
