"""A handler that reports an unknown outcome with InDoubtError never runs again by itself, whatever else goes wrong in its call."""

import asyncio
import pickle
import threading
from contextlib import contextmanager, suppress
from subprocess import CalledProcessError

import pytest

from jmsclient import Delivery, InDoubtError, Message, Middleware, Retry, Status, TransientError, TriggerOptions, Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import HistoryTransaction
from jmsclient.history.failures import DatabaseDisconnectedError
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import TestBroker
from jmsclient.trigger.execution.transaction import HandlerTransaction
from jmsclient.trigger.state.doubt_notes import DoubtNote, note_of
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-34")
WHY = "the charge may have been made"
EVERYTHING = Retry(3, on=Exception, first=0.001)


class Database(MemoryHistory):
    """A durable history whose transaction's connection is a list of new rows. It can fail a rollback, or be down."""

    durable = transactional = batch_transactions = True
    transaction_styles = ("plain", "async")
    loses_connection = False
    is_down = False

    def __init__(self):
        super().__init__()
        self.rows = []

    @contextmanager
    def transaction(self, completions):
        rows = []
        try:
            yield HistoryTransaction(rows)
        except Exception:
            if not self.loses_connection:
                raise
        else:
            self.exchange(completions if isinstance(completions, list) else [completions])
            self.rows += rows
            return
        lost = DatabaseDisconnectedError("the connection was lost")
        try:
            raise lost
        finally:
            lost.__context__ = None  # as if another thread had raised it

    def exchange(self, commands):
        if self.is_down:
            raise HistoryUnavailableError("the history is down")
        return super().exchange(commands)


class Service:
    """A worker with one trigger on `orders`, which retries every error. Its handlers list their messages in `runs`."""

    def __init__(self, broker):
        self.broker = broker
        self.history = Database()
        self.runs = []

    def start(self, handler, orders=("tea",), **settings):
        for order in orders:
            self.send(order)
        self.worker = Worker(self.broker.url, history=settings.pop("history", self.history))
        self.worker.trigger("orders", name="pay", **{"retry": EVERYTHING, "error_destination": "errors"} | settings)(handler)
        return self.worker

    def send(self, order):
        self.broker.send("queue:///orders", Message(order, properties={"uuid": order}))

    def wait_for_parked(self, count=1):
        wait_until(lambda: len(self.history.in_doubt("pay")) == count, message=lambda: repr(self.runs))
        return {parked.id: parked.reason for parked in self.history.in_doubt("pay")}

    def waiting(self, queue):
        return self.broker.messages(f"queue:///{queue}")


@pytest.fixture
def service():
    with TestBroker() as broker:
        yield Service(broker)


def raises(delivery):
    raise InDoubtError(WHY)


def in_a_group(delivery):
    raise ExceptionGroup("calls", [TransientError(), ExceptionGroup("inner", [InDoubtError(WHY)])])


def as_cause(delivery):
    raise TransientError("wrapped") from InDoubtError(WHY)


def before_failed_cleanup(delivery):
    try:
        raise InDoubtError(WHY)
    finally:
        raise ConnectionError("closing failed")


def behind_from_none(delivery):
    try:
        raise InDoubtError(WHY)
    except InDoubtError:
        raise TransientError("hidden") from None


def passes_it(delivery):
    delivery.fail(InDoubtError(WHY))


def passes_it_and_another(delivery):
    delivery.fail(InDoubtError(WHY))
    delivery.fail(TransientError())


def passes_it_and_raises_another(delivery):
    delivery.fail(InDoubtError(WHY))
    raise TransientError


def after_stopped_subprocess(delivery):
    raise InDoubtError(WHY) from CalledProcessError(-15, "pay")


FORMS = [
    raises,
    in_a_group,
    as_cause,
    before_failed_cleanup,
    behind_from_none,
    passes_it,
    passes_it_and_another,
    passes_it_and_raises_another,
    after_stopped_subprocess,
]


def plain_handler(service, fail=raises):
    def pay(order: str, delivery: Delivery):
        service.runs.append(order)
        delivery.send("receipts", order)
        fail(delivery)

    return pay


def async_handler(service, fail=raises):
    async def pay(order: str, delivery: Delivery):
        await asyncio.sleep(0)
        plain_handler(service, fail)(order, delivery)

    return pay


def handler_in_lost_transaction(service, fail):
    def pay(order: str, delivery: Delivery, transaction: HistoryTransaction):
        transaction.connection.append(order)
        plain_handler(service, fail)(order, delivery)

    service.history.loses_connection = True
    return pay


@pytest.mark.parametrize("create_handler", [plain_handler, async_handler, handler_in_lost_transaction])
@pytest.mark.parametrize("fail", FORMS)
@pytest.mark.slow_except(5)
def test_message_is_parked_with_the_text_and_without_its_sends(service, create_handler, fail):
    with service.start(create_handler(service, fail)):
        assert service.wait_for_parked() == {"tea": "handler"}
    assert note_of(service.history.in_doubt("pay")[0]) == DoubtNote(reason="handler", asked_because=None, text=WHY)
    assert service.runs == ["tea"]
    assert service.waiting("receipts") == service.waiting("orders") == service.waiting("errors") == service.history.rows == []


@pytest.mark.parametrize(
    "settings",
    [
        {"in_doubt": "run"},
        {"in_doubt": "redeliver"},
        {"on_error": "redeliver"},
        {"on_error": "acknowledge"},
        {"on_retry_failure": "suspend"},
        {"resolver": lambda request: Status.NEW},
        {"transacted": True},
        {"timeout": TIMEOUT},
        {"concurrency": 4},
        {"options": TriggerOptions(abandoned="retry")},
        {"in_doubt": "dead_letter", "error_destination": "orders"},
    ],
    ids=lambda settings: ",".join(settings),
)
@pytest.mark.slow_except(3)
def test_no_setting_runs_it_again_or_holds_up_the_next_message(service, settings):
    with service.start(plain_handler(service), **settings):
        service.wait_for_parked()
        service.send("tea")
        service.send("rum")
        assert service.wait_for_parked(2) == {"tea": "handler", "rum": "handler"}
    assert service.runs == ["tea", "rum"]
    assert service.waiting("receipts") == []


@pytest.mark.parametrize("settings", [{"history": None}, {"history": "memory:", "in_doubt": "run"}, {"in_doubt": "dead_letter"}])
def test_message_that_is_not_parked_is_dead_lettered_with_the_text(service, settings):
    with service.start(plain_handler(service, behind_from_none), **settings):
        wait_until(lambda: service.waiting("errors"))
    (letter,) = service.waiting("errors")
    assert letter.properties["JMS_jmsclient_reason"] == "in_doubt: handler"
    assert letter.properties["JMS_jmsclient_error_text"] == WHY
    assert service.runs == ["tea"]


def test_acknowledge_drops_it(service):
    with service.start(plain_handler(service), in_doubt="acknowledge") as worker:
        wait_until(lambda: worker.triggers["pay"].counters["in_doubt"])
    assert service.waiting("orders") == service.waiting("errors") == service.history.in_doubt("pay") == []


def test_leaving_the_except_block_withdraws_it(service):
    def withdraws(delivery):
        try:
            raise InDoubtError(WHY)
        except InDoubtError:
            pass
        if delivery.attempt == 1:
            raise TransientError

    with service.start(plain_handler(service, withdraws)):
        wait_until(lambda: service.waiting("receipts"))
    assert service.runs == ["tea", "tea"]


def test_log_line_gives_the_text_and_says_to_wait(service, caplog):
    with service.start(plain_handler(service)):
        service.wait_for_parked()
    assert f"is In Doubt (handler): its handler could not tell whether its work took effect ({WHY})" in caplog.text
    assert "cannot arrive any more" in caplog.text


def test_it_counts_towards_suspend_after(service):
    with service.start(plain_handler(service), ["tea", "rum", "gin"], suspend_after=2) as worker:
        wait_until(lambda: worker.triggers["pay"].state == "suspended")
    assert service.runs == ["tea", "rum"]


def test_decided_run_that_reports_it_again_is_parked_with_the_new_text(service, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.parked.POLL_INTERVAL", 0.05)

    def reports(delivery):
        raise InDoubtError(f"run {len(service.runs)}")

    def texts():
        return [note.text for note in map(note_of, service.history.in_doubt("pay")) if note]

    with service.start(plain_handler(service, reports)):
        service.wait_for_parked()
        service.history.decide("pay", "tea", Status.NEW, by="ada")
        wait_until(lambda: texts() == ["run 2"])


def test_async_cleanup_that_outlasts_the_timeout_does_not_hide_it(service):
    async def pay(order: str):
        service.runs.append(order)
        try:
            raise InDoubtError(WHY)
        finally:
            await asyncio.Event().wait()

    with service.start(pay, timeout=0.05):
        assert service.wait_for_parked() == {"tea": "handler"}
    assert service.runs == ["tea"]


@pytest.mark.parametrize("in_cleanup", [False, True])
def test_handler_that_a_stop_cancels_can_report_it(service, in_cleanup):
    async def pay(order: str):
        try:
            if in_cleanup:
                raise InDoubtError(WHY)
        finally:
            service.runs.append(order)
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError as error:
                if in_cleanup:
                    raise
                raise InDoubtError(WHY) from error

    with service.start(pay, in_doubt="run") as worker:
        wait_until(lambda: service.runs)
        worker.stop(0)
    assert service.wait_for_parked() == {"tea": "handler"}


def test_message_waits_for_a_history_that_is_down(service, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.RECORD_TIMEOUT", 0.0)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.005)

    def loses_history(delivery):
        service.history.is_down = True
        raise InDoubtError(WHY)

    with service.start(plain_handler(service, loses_history), in_doubt="run", history_unavailable="run") as worker:
        wait_until(lambda: worker.triggers["pay"].counters["store_errors"] > 3)
        service.history.is_down = False
        assert service.wait_for_parked() == {"tea": "handler"}
    assert service.runs == ["tea"]


class Translating(Middleware):
    def __init__(self, error):
        self.error = error

    @contextmanager
    def around_handler(self, call):
        try:
            yield
        except Exception:
            raise self.error from None


def times_out(delivery):
    raise TimeoutError


@pytest.mark.parametrize(("fail", "replacement"), [(times_out, InDoubtError(WHY)), (raises, TransientError())])
def test_middleware_can_report_it_and_cannot_replace_it(service, fail, replacement):
    with service.start(plain_handler(service, fail), middleware=[Translating(replacement)]):
        assert service.wait_for_parked() == {"tea": "handler"}
    assert service.runs == ["tea"]


# -- batches ---------------------------------------------------------------------------------------------------------------

ORDERS = ["tea", "rum", "gin"]
IN_BATCH = {"batch": 3}


def batch_handler(service, act, *, shares_transaction):
    def pay(orders: list[str], deliveries: list[Delivery]):
        service.runs.append(orders)
        act(dict(zip(orders, deliveries, strict=True)))

    def pay_in_transaction(orders: list[str], deliveries: list[Delivery], transaction: HistoryTransaction):
        transaction.connection.extend(orders)
        pay(orders, deliveries)

    return pay_in_transaction if shares_transaction else pay


def fails_one_and_raises(deliveries):
    deliveries["rum"].fail(TransientError())
    raise InDoubtError(WHY)


def passes_and_raises_the_same(deliveries):
    deliveries["rum"].fail(error := InDoubtError(WHY))
    raise error


def passes_it_for_all(deliveries):
    for delivery in deliveries.values():
        passes_it(delivery)


@pytest.mark.parametrize("shares_transaction", [False, True])
@pytest.mark.parametrize("act", [raises, fails_one_and_raises, passes_and_raises_the_same, passes_it_for_all, times_out])
@pytest.mark.slow_except(2)
def test_whole_batch_is_parked(service, act, shares_transaction):
    middleware = [Translating(InDoubtError(WHY))] if act is times_out else []
    handler = batch_handler(service, act, shares_transaction=shares_transaction)
    with service.start(handler, ORDERS, middleware=middleware, **IN_BATCH):
        assert service.wait_for_parked(3) == dict.fromkeys(ORDERS, "handler")
    assert service.runs == [ORDERS]


@pytest.mark.parametrize("shares_transaction", [False, True])
@pytest.mark.parametrize("others_fail", [False, True])
def test_fail_parks_only_its_own_message_of_a_batch(service, shares_transaction, others_fail):
    def act(deliveries):
        for order, delivery in deliveries.items():
            if order == "tea":
                passes_it(delivery)
            elif others_fail and delivery.attempt == 1:
                delivery.fail(TransientError())
            else:
                delivery.send("receipts", order)

    with service.start(batch_handler(service, act, shares_transaction=shares_transaction), ORDERS, **IN_BATCH):
        wait_until(lambda: len(service.waiting("receipts")) == 2)
        assert service.wait_for_parked() == {"tea": "handler"}
    assert sum("tea" in orders for orders in service.runs) == 1


def test_error_in_on_duplicate_only_acknowledges_the_duplicate(service):
    answered = threading.Event()

    def answer():
        answered.set()
        raise InDoubtError(WHY)

    with service.start(lambda: None, ["tea", "tea"], on_duplicate=answer):
        assert answered.wait(TIMEOUT)
    assert service.waiting("orders") == service.history.in_doubt("pay") == []


# -- middleware that suppresses errors, stops and timeouts -----------------------------------------------------------------


class Suppressing(Middleware):
    def around_handler(self, call):
        return suppress(Exception)


@pytest.mark.parametrize("fail", [passes_it_and_raises_another, before_failed_cleanup])
def test_suppressing_another_error_does_not_withdraw_it(service, fail):
    with service.start(plain_handler(service, fail), middleware=[Suppressing()]):
        assert service.wait_for_parked() == {"tea": "handler"}


@pytest.mark.parametrize("fail", [raises, passes_it])
def test_suppressing_an_inner_middlewares_error_does_not_withdraw_it(service, fail):
    with service.start(plain_handler(service, fail), middleware=[Suppressing(), Translating(KeyError())]):
        assert service.wait_for_parked() == {"tea": "handler"}


def test_middleware_that_reports_it_after_the_commit_leaves_the_message_completed(service, caplog):
    class Late(Middleware):
        @contextmanager
        def around_handler(self, call):
            yield
            raise InDoubtError(WHY)

    handler = plain_handler(service, lambda delivery: None)
    with service.start(handler, transacted=True, middleware=[Translating(KeyError()), Late()]) as worker:
        wait_until(lambda: worker.triggers["pay"].counters["completed"])
    assert (len(service.waiting("receipts")), service.history.in_doubt("pay")) == (1, [])
    assert "middleware failed after the commit, so the message stays completed" in caplog.text


def test_middleware_cannot_suppress_what_a_batch_passed_to_fail(service):
    handler = batch_handler(service, passes_it_for_all, shares_transaction=False)
    with service.start(handler, ORDERS, middleware=[Suppressing()], **IN_BATCH):
        assert service.wait_for_parked(3) == dict.fromkeys(ORDERS, "handler")


def test_middleware_that_swallows_it_withdraws_it(service):
    with service.start(plain_handler(service), middleware=[Suppressing()]) as worker:
        wait_until(lambda: worker.triggers["pay"].counters["completed"])
    assert service.history.in_doubt("pay") == service.waiting("receipts") == []


def test_stop_parks_a_doubt_whose_handler_waits_for_the_broker(service, monkeypatch):
    monkeypatch.setattr(HandlerTransaction, "is_in_session_call", lambda _: True)
    release = threading.Event()

    def pay(order: str, delivery: Delivery):
        delivery.fail(InDoubtError(WHY))
        service.runs.append(order)
        release.wait(TIMEOUT)

    with service.start(pay, transacted=True) as worker:
        wait_until(lambda: service.runs)
        worker.stop(0)
    release.set()
    assert {parked.id: parked.reason for parked in service.history.in_doubt("pay")} == {"tea": "handler"}


def test_stop_waits_until_the_doubt_is_dead_lettered(service):
    async def pay(order: str):
        service.runs.append(order)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError as error:
            raise InDoubtError(WHY) from error

    with service.start(pay, in_doubt="dead_letter") as worker:
        wait_until(lambda: service.runs)
        worker.stop(0)
    assert (len(service.waiting("errors")), service.waiting("orders")) == (1, [])


@pytest.mark.slow
def test_stop_during_an_outage_reports_the_unrecorded_doubt(service, caplog):
    def loses_history(delivery):
        service.history.is_down = True
        raise InDoubtError(WHY)

    with service.start(plain_handler(service, loses_history)) as worker:
        wait_until(lambda: worker.triggers["pay"].counters["store_errors"])
        worker.stop(0)
    assert "the trigger stopped before the history could record that; it may run again" in caplog.text


def test_unreadable_message_does_not_share_the_doubt_of_its_batch(service):
    def pay(orders: list[dict]):
        raise InDoubtError(WHY)

    with service.start(pay, ['{"id": 1}', "no JSON"], batch=2, retry=None):
        wait_until(lambda: service.waiting("errors"))
        assert service.wait_for_parked() == {'{"id": 1}': "handler"}


def test_on_duplicate_that_a_stop_cancels_is_released_despite_a_doubt(service):
    async def pay(order: str): ...

    async def answer(order: str):
        try:
            raise InDoubtError(WHY)
        finally:
            service.runs.append(order)
            await asyncio.Event().wait()

    with service.start(pay, ["tea", "tea"], on_duplicate=answer) as worker:
        wait_until(lambda: service.runs)
        worker.stop(0)
    assert len(service.waiting("orders")) == 1


def test_timeout_on_the_triggers_own_error_queue_is_parked(service):
    release = threading.Event()

    def pay(order: str):
        service.runs.append(order)
        release.wait(TIMEOUT)

    with service.start(pay, timeout=0.05, in_doubt="dead_letter", error_destination="orders") as worker:
        wait_until(lambda: worker.triggers["pay"].counters["parked"])
        release.set()
    assert ([parked.reason for parked in service.history.in_doubt("pay")], len(service.runs)) == (["timeout"], 1)


def test_middleware_of_an_abandoned_call_gets_its_error(service):
    release, seen = threading.Event(), []

    class Watching(Middleware):
        @contextmanager
        def around_handler(self, call):
            try:
                yield
            except BaseException as error:
                seen.append(type(error).__name__)
                raise

    with service.start(lambda: release.wait(TIMEOUT) and None, timeout=0.05, middleware=[Watching()]):
        service.wait_for_parked()
        release.set()
        assert wait_until(lambda: seen) == ["HandlerAbandonedError"]


def test_error_can_be_pickled():
    assert str(pickle.loads(pickle.dumps(InDoubtError(WHY)))) == WHY
