"""The cases in which a step that is only recorded by its name would be called twice, or wrongly skipped."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import fakeredis
import pytest

from jmsclient import (
    Delivery,
    IllegalStateError,
    InDoubtError,
    Message,
    NoEffectError,
    TransientError,
    TransientNoEffectError,
    TriggerOptions,
    connect,
)
from jmsclient.history import RedisHistory
from jmsclient.history.step_decisions import decide_step
from jmsclient.history.steps import REPEAT_WARNING
from jmsclient.trigger.steps.rules import EXPIRED_KEY, LOST, OTHER_BODY
from tests.support.environment import needs_lua
from tests.support.payments import Payments
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-87")
DAY = 86400


def test_steps_of_a_dead_letter_outlive_history_ttl(payments):
    payments.send()
    with payments.worker(payments.handler("plain", ValueError())):
        payments.wait_for("errors")
        payments.history.clock.skipped = 399 * DAY
        payments.requeue(age=399 * DAY)
        assert payments.letters() == ["paid 17"]
    assert payments.calls == ["17"]


def test_steps_of_a_parked_message_outlive_history_ttl(payments):
    payments.send()
    with payments.worker(payments.handler("plain", InDoubtError())):
        payments.parked()
        payments.history.clock.skipped = 399 * DAY
        payments.history.decide("pay", "17", "new", "on call")
        assert payments.letters() == ["paid 17"]
    assert payments.calls == ["17"]


def test_message_that_has_outlived_its_steps_needs_a_decision(payments):
    payments.send()
    with payments.worker(payments.handler("plain", InDoubtError())):
        payments.parked()
        payments.history.clock.skipped = 401 * DAY
        payments.history.decide("pay", "17", "new", "on call")
        wait_until(lambda: payments.parked() == {"17": "step"})
    assert (payments.calls, payments.note()) == (["17"], LOST)


def test_expired_key_with_remaining_steps_is_parked(payments):
    payments.send()
    with payments.worker(payments.handler("plain", ValueError())):
        payments.wait_for("errors")
        wait_until(lambda: payments.history.statistics().get("completed"))
        payments.history.clock.skipped = 2 * DAY
        payments.send()
        assert (payments.parked(), payments.note()) == ({"17": "step"}, EXPIRED_KEY + REPEAT_WARNING)
        payments.decide(done=False)
        assert payments.letters() == ["paid 17"]
    assert payments.calls == ["17", "17"]


@pytest.mark.parametrize("key", ["17", "7" * 190, "7" * 300], ids=len)
@pytest.mark.parametrize(("done", "letter", "calls"), [(True, "paid 100", ["100"]), (False, "paid 110", ["100", "110"])])
@pytest.mark.slow_except(2)
def test_correction_needs_a_decision_about_the_first_bodys_step(payments, key, done, letter, calls):
    payments.send(key, "100")
    with payments.worker(payments.handler("plain", ValueError())):
        payments.wait_for("errors")
        payments.send(key, "110")
        [(parked_id, reason)] = payments.parked().items()
        assert reason == "id_reused"
        payments.history.decide("pay", parked_id, "new", "on call")
        wait_until(lambda: payments.parked() == {parked_id: "step"})
        assert (payments.calls, payments.note(parked_id)) == (["100"], OTHER_BODY + REPEAT_WARNING)
        payments.decide(parked_id, done=done)
        assert payments.letters() == [letter]
    assert payments.calls == calls


@pytest.mark.parametrize(("body_check", "is_parked"), [(None, True), (False, False), (lambda message: message.body[0], False)])
def test_edited_dead_letter_needs_a_decision_if_body_check_sees_the_change(payments, body_check, is_parked):
    payments.send("17", "100")
    with payments.worker(payments.handler("plain", ValueError()), options=TriggerOptions(body_check=body_check)):
        payments.requeue(body="110")
        wait_until(lambda: payments.messages("letters") or payments.history.in_doubt())
        assert bool(payments.history.in_doubt()) == is_parked
    assert payments.calls == ["100"]


def test_steps_cannot_be_nested(payments):
    def pay_and_book(delivery, claim):
        payments.transfer(claim)
        delivery.once("book", payments.transfer, "booking")

    def pay(claim: str, delivery: Delivery):
        delivery.once("pay", pay_and_book, delivery, claim)

    payments.script = ["paid", NoEffectError()]
    payments.send()
    with payments.worker(pay):
        assert payments.parked() == {"17": "step"}
    assert "cannot be nested" in payments.note()
    assert payments.calls == ["17"]


def test_error_of_a_step_that_a_thread_pool_has_nested_clears_only_that_step(payments):
    def pay_and_book(delivery, claim):
        payments.transfer(claim)
        with ThreadPoolExecutor(1) as threads:
            threads.submit(delivery.once, "book", payments.transfer, "booking").result()

    def pay(claim: str, delivery: Delivery):
        delivery.once("pay", pay_and_book, delivery, claim)

    payments.script = ["paid", NoEffectError()]
    payments.send()
    with payments.worker(pay):
        assert payments.parked() == {"17": "step"}
    assert payments.steps() == {"pay": "unfinished", "book": "not_done"}


def test_dead_letter_that_is_forwarded_under_a_new_id_needs_a_decision(payments):
    with payments.worker(payments.handler("plain", ValueError())), connect(payments.broker.url) as connection:
        connection.send("claims", "17")
        payments.wait_for("errors")
        connection.send("claims", connection.create_session().create_consumer("errors").receive(TIMEOUT))
        [(parked_id, reason)] = payments.parked().items()
        assert (reason, payments.note(parked_id), payments.calls) == ("step", LOST, ["17"])


def test_dead_letter_that_an_outbox_forwards_under_a_derived_uuid_needs_a_decision(payments):
    worker = payments.worker(payments.handler("plain", ValueError()))

    @worker.trigger("errors", outbox=True)
    def forward(letter: Message, delivery: Delivery):
        delivery.send("claims", letter)

    with worker, connect(payments.broker.url) as connection:
        connection.send("claims", "17")
        wait_until(lambda: payments.history.in_doubt() or payments.messages("letters"))
        assert payments.calls == ["17"]
        [parked] = payments.history.in_doubt()
        assert (parked.source, parked.reason, payments.note(parked.id)) == ("uuid", "step", LOST)


@pytest.mark.parametrize("settings", [{}, {"id_from": "body"}], ids=["uuid", "key"])
def test_old_dead_letter_that_failed_before_its_step_just_runs(payments, settings):
    failures = [ValueError()]

    def pay(claim: str, delivery: Delivery):
        if failures:
            raise failures.pop()
        delivery.send("letters", delivery.once("pay", payments.transfer, claim))

    payments.send()
    with payments.worker(pay, **settings):
        wait_until(lambda: payments.history.statistics().get("completed"))
        payments.history.clock.skipped = 2 * DAY
        payments.requeue()
        assert payments.letters() == ["paid 17"]


def test_expired_key_is_parked_even_if_its_first_run_fails_before_the_step(payments):
    runs = []

    def pay(claim: str, delivery: Delivery):
        runs.append(claim)
        if len(runs) != 2:
            delivery.once("pay", payments.transfer, claim)
        raise ValueError

    payments.send()
    with payments.worker(pay), connect(payments.broker.url) as connection:
        connection.create_session().create_consumer("errors").receive(TIMEOUT)
        wait_until(lambda: payments.history.statistics().get("completed"))
        payments.history.clock.skipped = 30 * DAY
        payments.send()
        payments.requeue()
        assert (payments.parked(), payments.note()) == ({"17": "step"}, EXPIRED_KEY + REPEAT_WARNING)


def with_second_provider(payments, caught):
    def pay(claim: str, delivery: Delivery):
        try:
            delivery.once("first bank", payments.transfer, "first")
        except caught:
            delivery.once("second bank", payments.transfer, "second")
        raise TransientError

    return pay


def test_no_step_starts_after_an_unfinished_one(payments):
    payments.script = [TimeoutError()]
    payments.send()
    with payments.worker(with_second_provider(payments, Exception)):
        assert payments.parked() == {"17": "step"}
    assert (payments.calls, payments.steps()) == (["first"], {"first bank": "unfinished"})


def test_retry_does_not_turn_to_the_first_provider_after_the_second_has_paid(payments):
    payments.script = [NoEffectError()]
    payments.send()
    with payments.worker(with_second_provider(payments, NoEffectError)):
        assert payments.parked() == {"17": "step"}
    assert payments.calls == ["first", "second"]


def test_retry_of_gathered_steps_calls_only_the_refused_one(payments):
    async def pay(claim: str, delivery: Delivery):
        steps = [delivery.once(name, payments.transfer_async, name) for name in ("mail", "stock", "invoice")]
        for outcome in await asyncio.gather(*steps, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
        delivery.send("letters", "sent")

    payments.script = [TransientNoEffectError()]
    payments.send()
    with payments.worker(pay):
        payments.letters()
    assert sorted(payments.calls) == sorted(["mail", "stock", "invoice", payments.calls[0]])


def test_renamed_step_needs_a_decision(payments):
    def pay(claim: str, delivery: Delivery):
        reference = delivery.once("pay" if delivery.attempt == 1 else "transfer", payments.transfer, claim)
        if delivery.attempt == 1:
            raise TransientError
        delivery.send("letters", reference)

    payments.send()
    with payments.worker(pay):
        assert payments.parked() == {"17": "step"}
        assert (payments.calls, payments.steps()) == (["17"], {"pay": "done", "transfer": "unfinished"})
        payments.decide(done=False)
        assert payments.letters() == ["paid 17"]


@pytest.fixture
def on_redis(broker):
    server = fakeredis.FakeRedis()
    with RedisHistory(server, namespace="shop", may_forget=True) as history:
        payments = Payments(broker, history)
        payments.lose_data = server.flushall
        yield payments


@needs_lua
@pytest.mark.parametrize("rerun", ["requeue", "requeue after a restart", "redelivery"])
def test_rerun_after_a_data_loss_needs_a_decision(on_redis, rerun):
    def pay(claim: str, delivery: Delivery):
        delivery.once("pay", on_redis.transfer, claim)
        if len(runs) == 0 and rerun == "redelivery":
            on_redis.lose_data()
        runs.append(claim)
        raise ValueError

    runs = []
    on_redis.send()
    with on_redis.worker(pay, on_error="redeliver" if rerun == "redelivery" else "dead_letter"):
        if rerun != "redelivery":
            on_redis.wait_for("errors")
            wait_until(lambda: on_redis.history.statistics().get("completed"))
            on_redis.lose_data()
        if rerun == "requeue after a restart":  # to a new process, the history looks new
            on_redis.history._marks._marks.clear()
        if rerun != "redelivery":
            on_redis.requeue()
        assert (on_redis.parked(), on_redis.note()) == ({"17": "step"}, LOST)
        assert on_redis.calls == ["17"]
        on_redis.decide(done=False)
        wait_until(lambda: len(runs) == 2 or len(on_redis.calls) == 2)


@needs_lua
def test_entry_that_a_rerun_has_created_after_a_data_loss_proves_nothing(on_redis):
    runs = []

    def pay(claim: str, delivery: Delivery):
        runs.append(claim)
        if len(runs) != 2:
            delivery.once("pay", on_redis.transfer, claim)
        raise ValueError

    on_redis.send()
    with on_redis.worker(pay):
        wait_until(lambda: on_redis.history.statistics().get("completed"))
        on_redis.lose_data()
        on_redis.history._marks._marks.clear()  # to a new process, the history looks new
        on_redis.requeue()
        wait_until(lambda: on_redis.history.statistics().get("completed"))
        on_redis.requeue()
        assert (on_redis.parked(), on_redis.calls) == ({"17": "step"}, ["17"])


@needs_lua
def test_running_message_restores_its_steps_after_a_data_loss(on_redis):
    def pay(claim: str, delivery: Delivery):
        delivery.once("pay", on_redis.transfer, claim)
        if len(on_redis.calls) == 1:
            on_redis.lose_data()
        delivery.once("book", on_redis.transfer, "booking")
        if len(on_redis.messages("errors")) == delivery.attempt - 1 == len(failures):
            failures.append(claim)
            raise ValueError
        delivery.send("letters", "booked")

    failures = []
    on_redis.send()
    with on_redis.worker(pay):
        on_redis.requeue()
        assert on_redis.letters() == ["booked"]
    assert on_redis.calls == ["17", "booking"]


@needs_lua
@pytest.mark.parametrize("settings", [{}, {"on_error": "redeliver", "retry": 0}], ids=str)
def test_new_redis_does_not_doubt_a_message_that_failed_before_its_step(on_redis, settings):
    def pay(claim: str, delivery: Delivery):
        if delivery.attempt == 1:
            raise TransientError
        delivery.send("letters", delivery.once("pay", on_redis.transfer, claim))

    on_redis.send()
    with on_redis.worker(pay, **settings):
        assert on_redis.letters() == ["paid 17"]


def test_second_operator_cannot_clear_a_running_step(payments):
    answer = threading.Event()
    payments.script = [TimeoutError(), lambda: answer.wait(TIMEOUT) and "R1"]
    payments.send()
    with payments.worker(payments.handler()):
        payments.parked()
        [seen_by_both] = payments.history.in_doubt()
        decide_step(payments.history, seen_by_both, done=False, by="first")
        wait_until(lambda: len(payments.calls) == 2)
        try:
            with pytest.raises(IllegalStateError, match="a worker is running"):
                decide_step(payments.history, seen_by_both, done=False, by="second")
        finally:
            answer.set()
        assert payments.letters() == ["R1"]


def test_decision_about_an_earlier_attempt_is_refused(payments):
    payments.script = [TimeoutError(), TimeoutError()]
    payments.send()
    with payments.worker(payments.handler()):
        payments.parked()
        [parked], [seen] = payments.history.in_doubt(), payments.history.steps("pay", "17")
        payments.decide(done=False)
        wait_until(lambda: len(payments.calls) == 2 and payments.history.in_doubt())
        with pytest.raises(IllegalStateError, match="has started again"):
            decide_step(payments.history, parked, done=False, by="second", started_at=seen.at)


def test_late_return_after_a_wrong_decision_is_reported(payments, events):
    answer = threading.Event()
    payments.script = [lambda: answer.wait(TIMEOUT) and "R1", "R2"]
    payments.send()
    with payments.worker(payments.handler(), timeout=0.3):
        payments.parked()
        payments.decide(done=False)
        assert payments.letters() == ["R2"]
        answer.set()
        wait_until(lambda: "step_repeated" in [event.name for event in events])
    assert payments.history.steps("pay", "17")[0].result == "R2"
