"""A long ledger continues in pages. Its writes stay small, and it keeps the promises of a short one."""

import asyncio
import time
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pytest

from jmsclient import Delivery, Done, NotDone, TransientError, resolved_by
from jmsclient.errors import HistoryUnavailableError, UnfinishedStepError
from jmsclient.history import Replace, step_pages
from jmsclient.history.results import Sent
from jmsclient.history.step_decisions import erase_steps, read_ledger
from jmsclient.history.step_pages import MARKER, PAGE_KIND, REMOVED_TTL
from jmsclient.history.steps import MAX_RESULT_BYTES, MAX_STEPS, UNFINISHED_TTL, Ledger, StoredStep
from jmsclient.history.tokens import new_token
from jmsclient.trigger.steps import rules, writer
from jmsclient.trigger.steps.call_steps import CallSteps, StepHost
from jmsclient.trigger.steps.writer import LedgerWriter, MessageLedger
from tests.support.history import KINDS, create_history
from tests.support.payments import DurableHistory, Payments
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.rule("TR-87")
DAY = 86400


class Killed(BaseException):
    pass


class Order:
    """Runs the steps of one key without a worker. `writes` lists the commands that have reached the history."""

    def __init__(self, history, lines, size=0, key="17"):
        self.history, self.key, self.size = history, key, size
        self.names = [f"ship-{number}" for number in range(lines)]
        self.calls, self.writes = [], []
        self.killed_after = None

    def begin(self, batches):
        if self.killed_after is not None and len(self.writes) + len(batches) >= self.killed_after:
            self.send(batches[: self.killed_after - len(self.writes)])
            raise Killed
        replies = self.send(batches)
        return Sent(lambda: replies)

    def send(self, batches):
        self.writes += [batch.like for batch in batches]
        return self.history.begin(batches).replies() if batches else []

    def result(self, name):
        return name.ljust(self.size, "x")

    async def ship(self, name):
        self.calls.append(name)
        return self.result(name)

    async def take(self, steps, is_parallel):
        if not is_parallel:
            return [await steps.once(name, self.ship, (name,), {}) for name in self.names]
        results = await asyncio.gather(*[steps.once(name, self.ship, (name,), {}) for name in self.names], return_exceptions=True)
        for error in (result for result in results if isinstance(result, BaseException)):
            raise error
        return results

    def run(self, *, is_parallel=False, succeeds=False, body=None):
        lane = LedgerWriter("pay", self.begin)
        ledger = MessageLedger(trigger="pay", key=self.key, writer=lane)
        try:
            steps = CallSteps(ledger, lane, rules.Run(token=new_token(), body=body), StepHost())
            assert asyncio.run(self.take(steps, is_parallel)) == list(map(self.result, self.names))
            if succeeds and (command := ledger.shorten()):
                self.history.exchange([command])
                self.writes.append(command)
        finally:
            lane.stop(TIMEOUT)

    def ledger(self):
        return read_ledger(self.history, "pay", self.key)

    def store(self, ledger):
        task = step_pages.store(ledger, "pay", self.key, ttl=UNFINISHED_TTL, caution=0.0)
        return step_pages.run(task, self.history.exchange)[1].done

    def decide_truthfully(self):
        for name in self.ledger().unfinished:
            state, result = ("done", self.result(name)) if name in self.calls else ("not_done", None)
            assert self.store(self.ledger().with_step(name, StoredStep(state, 1.0, result, decided_by="on call")))

    def written_bytes(self):
        return [len(command.value) for command in self.writes if isinstance(command, Replace)]


def pages_in(history):
    """Return the number of pages once the removed ones have expired."""
    history.clock.skipped += REMOVED_TTL + 1
    return history.statistics().get(PAGE_KIND, 0)


@pytest.mark.slow
@pytest.mark.parametrize("is_parallel", [False, True], ids=["serial", "parallel"])
@pytest.mark.parametrize("kind", KINDS)
def test_kill_at_any_write_calls_no_step_twice(request, tmp_path, monkeypatch, kind, is_parallel):
    monkeypatch.setattr(step_pages, "SHORT_STEPS", 3)
    monkeypatch.setattr(step_pages, "PAGE_STEPS", 2)
    with create_history(kind, request, tmp_path) as history:
        for writes in count():
            order = Order(history, 7, size=10, key=str(writes))
            order.killed_after = writes
            try:
                order.run(is_parallel=is_parallel, succeeds=True)
            except Killed:
                pass
            was_killed, order.killed_after = len(order.writes) == writes, None
            assert not order.ledger().has_gaps
            if order.ledger().unfinished:
                with pytest.raises(UnfinishedStepError):
                    order.run(is_parallel=is_parallel)
                order.decide_truthfully()
            order.run(is_parallel=is_parallel)
            assert sorted(order.calls) == order.names
            if not was_killed:
                break
        assert writes > 20


@pytest.mark.slow
@pytest.mark.parametrize("is_parallel", [False, True], ids=["serial", "parallel"])
@pytest.mark.parametrize("size", [0, 500, 4000, 9000, 17_000])
def test_ten_times_the_steps_write_at_most_twelve_times_the_bytes(size, is_parallel):
    short, long = (Order(DurableHistory(), lines, size) for lines in (32, 320))
    for order in (short, long):
        order.run(is_parallel=is_parallel, succeeds=True)
    assert sum(long.written_bytes()) <= 12 * sum(short.written_bytes())
    assert max(long.written_bytes()) < 2 * step_pages.PAGE_BYTES + size


@pytest.mark.parametrize(("lines", "size", "is_short"), [(32, 0, True), (33, 0, False), (1, 4094, True), (1, 4095, False)])
def test_ledger_has_a_marker_once_release_0_18_could_not_use_it(lines, size, is_short):
    order = Order(DurableHistory(), lines, size)
    order.run()
    assert list(Ledger.of(order.history.lookup("pay", "17", source="steps")).steps) == (order.names if is_short else [MARKER])
    assert list(order.ledger().steps) == order.names


def test_large_ledger_of_release_0_18_is_continued():
    order = Order(DurableHistory(), 33, 4000)
    recorded = {name: StoredStep("done", 1.0, order.result(name)) for name in order.names[:32]}
    order.history.exchange([Ledger(steps=recorded).replacement("pay", "17")])
    order.run()
    assert (order.calls, list(order.ledger().steps)) == (["ship-32"], order.names)


@pytest.mark.parametrize("is_parallel", [False, True])
def test_pages_expire_with_the_entry_of_a_message_that_has_succeeded(is_parallel):
    order = Order(history := DurableHistory(), 40)
    order.run(is_parallel=is_parallel, succeeds=True)
    assert (pages_in(history), len(order.ledger().steps)) == (2, 40)
    history.clock.skipped += DAY
    assert history.statistics() == {}


@pytest.mark.parametrize(("succeeds", "age"), [(True, DAY / 2), (False, 399 * DAY)])
def test_later_write_keeps_the_pages_as_long_as_the_first_record(succeeds, age):
    order = Order(history := DurableHistory(), 40)
    order.run(succeeds=succeeds)
    history.clock.skipped += age
    order.names.append("ship-40")
    order.run()
    assert pages_in(history) == 2
    history.clock.skipped += 399 * DAY
    assert list(order.ledger().steps) == order.calls == order.names


@pytest.mark.parametrize("pause", [DAY / 2, 2 * DAY])
def test_pages_outlive_the_last_write_of_a_slow_run(monkeypatch, pause):
    order = Order(history := DurableHistory(), 40)
    monkeypatch.setattr(step_pages, "time", SimpleNamespace(time=lambda: time.time() + history.clock.skipped))

    async def ship(name):
        history.clock.skipped += pause if name == "ship-38" else 0
        return await Order.ship(order, name)

    order.ship = ship
    order.run()
    history.clock.skipped += UNFINISHED_TTL - DAY / 4
    assert list(order.ledger().steps) == order.names


def test_success_does_not_shorten_the_pages_of_a_later_write():
    order = Order(history := DurableHistory(), 40)
    order.run()
    stale = order.ledger()
    order.store(stale.with_step("ship-40", StoredStep("started", 1.0)))
    step_pages.run(step_pages.store(stale, "pay", "17", ttl=DAY, caution=0.0, is_final=True), history.exchange)
    history.clock.skipped += 2 * DAY
    assert len(order.ledger().steps) == 41


@pytest.mark.parametrize("succeeds", [True, False])
def test_pages_are_erased_with_their_ledger(succeeds):
    order = Order(history := DurableHistory(), 40)
    order.run(is_parallel=True, succeeds=succeeds)
    erase_steps(history, "pay", "17")
    assert (pages_in(history), Ledger.of(history.lookup("pay", "17", source="steps")).steps) == (0, {})
    order.run()
    assert len(order.calls) == 80


@pytest.mark.parametrize("lost_writes", [1, 2, 3])
def test_kill_after_a_success_leaves_no_page_that_an_erasure_misses(lost_writes):
    whole, order = Order(DurableHistory(), 40), Order(history := DurableHistory(), 40)
    whole.run(succeeds=True)
    order.killed_after = len(whole.writes) - lost_writes
    order.run(succeeds=True)
    history.clock.skipped += 2 * DAY
    erase_steps(history, "pay", "17")
    assert pages_in(history) == 0


@pytest.mark.parametrize("writes", range(3))
def test_killed_erasure_calls_no_step_and_can_be_repeated(writes):
    order = Order(history := DurableHistory(), 40)
    order.run()

    def die(commands):
        del history.exchange
        history.exchange(commands[:writes])
        raise Killed

    history.exchange = die
    with pytest.raises(Killed):
        erase_steps(history, "pay", "17")
    with suppress(UnfinishedStepError):
        order.run()
    assert order.calls == order.names
    erase_steps(history, "pay", "17")
    assert (pages_in(history), order.ledger().steps, order.ledger().has_gaps) == (0, {}, False)


def test_missing_page_lets_none_of_its_steps_run_again():
    order = Order(history := DurableHistory(), 40)
    order.run()
    del history._records["pay", PAGE_KIND, f"17#{order.ledger().pages[1].name}"]
    with pytest.raises(UnfinishedStepError, match="'ship-16' was not called in this run and has no record"):
        order.run()
    assert (order.calls, order.ledger().seconds_until_due(is_trusted=True)) == (order.names, None)


def test_reader_follows_a_writer_that_has_replaced_a_page():
    order = Order(history := DurableHistory(), 40)
    order.run()
    first = history.lookup("pay", "17", source="steps")
    for result in ("second", "third"):
        order.store(order.ledger().with_step("ship-0", StoredStep("done", 1.0, result)))
    ledger = step_pages.run(step_pages.load("17", first), lambda ids: history.lookup_many("pay", ids))
    assert (ledger.steps["ship-0"].result, len(ledger.steps), ledger.has_gaps) == ("third", 40, False)


def test_refused_write_changes_and_leaves_no_page():
    order = Order(history := DurableHistory(), 40)
    order.run()
    stale = order.ledger()
    assert order.store(stale.with_step("ship-39", StoredStep("done", 1.0, "first")))
    assert not order.store(stale.with_step("ship-0", StoredStep("not_done", 1.0)))
    assert (pages_in(history), order.ledger().steps["ship-0"].state) == (2, "done")


def test_pages_stay_if_only_the_reply_to_their_write_was_lost(monkeypatch):
    monkeypatch.setattr(writer, "RETRY_DELAY", 0)
    order = Order(DurableHistory(), 40)

    def lose_one_reply(batches):
        replies = Order.send(order, batches)
        if batches[0].like.source == PAGE_KIND:
            del order.send
            order.store(order.ledger())  # another run's touch
            raise HistoryUnavailableError("no reply")
        return replies

    order.send = lose_one_reply
    order.run()
    assert (list(order.ledger().steps), order.calls, order.ledger().has_gaps) == (order.names, order.names, False)


@pytest.mark.parametrize("kept_until", ["ship-0", "ship-35"])
def test_running_message_restores_the_pages_that_the_history_has_lost(kept_until):
    order = Order(history := DurableHistory(), 60)
    backup = {}

    async def ship(name):
        if name == kept_until:
            backup.update(history._records)
        if name == "ship-55":
            history._records.clear()
            history._records.update(backup)
        return await Order.ship(order, name)

    order.ship = ship
    order.run()
    ledger = order.ledger()
    assert (list(ledger.steps), order.calls, pages_in(history)) == (order.names, order.names, len(ledger.pages))


@pytest.mark.parametrize(
    ("recorded", "added", "state"),
    [
        ("started", "not_done", "started"),
        ("done", "not_done", "done"),
        ("started", "done", "done"),
        ("not_done", "started", "started"),
    ],
)
def test_row_of_release_0_18_clears_no_step_that_may_have_happened(recorded, added, state):
    order = Order(history := DurableHistory(), 40)
    order.store(Ledger(steps=dict.fromkeys(order.names, StoredStep("done", 1.0)) | {"ship-0": StoredStep(recorded, 1.0)}))
    first = Ledger.of(history.lookup("pay", "17", source="steps"))  # all that release 0.18.0 sees
    history.exchange([first.with_step("ship-0", StoredStep(added, 2.0)).replacement("pay", "17")])
    assert order.ledger().steps["ship-0"].state == state


def test_data_loss_that_release_0_18_has_seen_counts_for_the_pages():
    order = Order(history := DurableHistory(), 40)
    steps = {"ship-0": StoredStep("started", 1.0), "ship-1": StoredStep("not_done", 1.0, decided_by="on call")}
    order.store(Ledger(steps=dict.fromkeys(order.names, StoredStep("done", 1.0)) | steps))
    first = Ledger.of(history.lookup("pay", "17", source="steps")).after_loss()
    history.exchange([first.with_step("ship-0", StoredStep("doubted", 2.0, note=rules.LOST)).replacement("pay", "17")])
    assert "ship-1" not in order.ledger().steps
    assert order.ledger().without_loss().unfinished == ["ship-0"]


def test_another_body_doubts_the_steps_of_every_page():
    order = Order(DurableHistory(), 250)
    order.run(body="first")
    with pytest.raises(UnfinishedStepError, match="another body"):
        order.run(body="second")
    assert order.ledger().unfinished == order.calls == order.names


def test_wait_for_a_lookup_goes_on_in_a_page():
    order = Order(history := DurableHistory(), 40)
    waiting = StoredStep("started", 1.0, run="first", after=600.0, missing_for=0.0, missed_by="second")
    order.store(Ledger(steps=dict.fromkeys(order.names, StoredStep("done", 1.0)) | {"ship-3": waiting}))
    history.clock.skipped += 400
    order.store(order.ledger())
    assert order.ledger().seconds_until_due(is_trusted=False) == pytest.approx(200, abs=TIMEOUT)
    order.store(rules.touch(order.ledger(), rules.Run(token="first"), "ship-3"))
    assert order.ledger().steps["ship-3"].missing_for is None


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS[1:])
def test_worker_takes_the_most_steps_and_the_largest_result(broker, request, tmp_path, kind):
    lines = MAX_STEPS if kind == "sqlite" else 40
    largest = "x" * (MAX_RESULT_BYTES - 2)

    def pay(claim: str, delivery: Delivery):
        results = [delivery.once(f"line-{number}", payments.transfer, number) for number in range(lines)]
        delivery.send("letters", str(results.count(largest)))

    with create_history(kind, request, tmp_path) as history:
        history._may_forget = True
        payments = Payments(broker, history)
        payments.script = [largest, *["paid"] * (lines - 3), TimeoutError()]
        payments.send()
        with payments.worker(pay):
            assert payments.parked() == {"17": "step"}
            [report] = history.report("pay", ["17"])
            assert [step.state for step in report.steps] == ["done"] * (lines - 2) + ["unfinished"]
            payments.decide(done=True, result=largest)
            assert payments.letters() == ["2"]
        assert (payments.calls, history.size().ids) == (list(range(lines)), 1)
        assert all(page.usable_until < time.time() for page in read_ledger(history, "pay", "17").pages)  # they expire soon


@pytest.mark.slow
def test_worker_reruns_a_message_whose_unfinished_steps_are_in_pages(payments):
    bank = SimpleNamespace(calls=[])

    async def find(number):
        return Done() if number == 3 else NotDone()

    @resolved_by(find, after=0.05)
    async def pay(number):
        bank.calls.append(number)
        if number in (3, 20) and bank.calls.count(number) == 1:
            await all_called.wait()
            raise TimeoutError
        if len(bank.calls) == 40:
            all_called.set()

    async def handler(claim: str, delivery: Delivery):
        await asyncio.gather(*[delivery.once(f"line-{number}", pay, number) for number in range(40)], return_exceptions=True)
        delivery.send("letters", "paid")

    all_called = asyncio.Event()
    payments.send()
    with payments.worker(handler, in_doubt="run"):
        assert payments.letters() == ["paid"]
    assert sorted(bank.calls) == sorted([*range(40), 20])


@pytest.mark.parametrize(("lines", "is_position"), [(39, False), (40, True)])
def test_high_number_is_a_position_in_a_run_with_that_many_steps(payments, lines, is_position):
    def pay(claim: str, delivery: Delivery):
        for number in range(lines - 1):
            delivery.once(f"fixed{number}", int)
        delivery.once("ship-40", payments.transfer, delivery.attempt)
        if delivery.attempt == 1:
            raise TransientError
        delivery.send("letters", "paid")

    payments.send()
    with payments.worker(pay):
        assert payments.parked() == {"17": "step"} if is_position else payments.letters() == ["paid"]
    assert payments.calls == [1]
