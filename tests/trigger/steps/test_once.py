"""`Delivery.once` calls a function at most once, and what the function does decides the fate of its message."""

import asyncio
import threading
import time
from contextlib import nullcontext, suppress
from functools import partial

import pytest

from jmsclient import (
    ConfigurationError,
    Delivery,
    IllegalStateError,
    InDoubtError,
    Middleware,
    NoEffectError,
    Status,
    TransientError,
    TransientNoEffectError,
)
from jmsclient.history import State
from jmsclient.history.step_decisions import read_ledger
from jmsclient.history.steps import MAX_STEPS, Ledger, StoredStep
from jmsclient.trigger.steps import call_steps, writer
from tests.support.payments import DurableHistory
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-87")
styles = pytest.mark.parametrize("style", ["plain", "async"])


@styles
@pytest.mark.parametrize(
    "settings", [{}, {"on_error": "redeliver", "retry": 0}, {"transacted": True}, {"timeout": TIMEOUT}], ids=str
)
@pytest.mark.slow_except(2)
def test_rerun_gets_the_recorded_result(payments, events, style, settings):
    payments.send()
    with payments.worker(payments.handler(style, TransientError()), **settings):
        assert payments.letters() == ["paid 17"]
    assert payments.calls == ["17"]
    assert [(event.name, event.fields["step"]) for event in events if event.name.startswith("step")] == [
        ("step_started", "pay"),
        ("step_done", "pay"),
        ("step_skipped", "pay"),
    ]


@pytest.mark.parametrize("result", [None, 0, "", False, [], "é\0", {1: (2, 3)}, "x" * 4094])
@pytest.mark.slow_except(2)
def test_every_run_gets_the_result_as_read_back_from_json(payments, result):
    results = []

    def pay(claim: str, delivery: Delivery):
        results.append(delivery.once("pay", lambda: result))
        if len(results) == 1:
            raise ValueError("the letter failed")

    payments.send()
    with payments.worker(pay):
        payments.requeue()
        wait_until(lambda: len(results) == 2)
    assert list(map(repr, results)) == [repr({"1": [2, 3]} if isinstance(result, dict) else result)] * 2


def test_changing_a_result_does_not_change_the_record(payments):
    def pay(claim: str, delivery: Delivery):
        result = delivery.once("pay", list)
        result.append(delivery.attempt)
        if delivery.attempt < 3:
            raise TransientError
        delivery.send("letters", str(result))

    payments.send()
    with payments.worker(pay):
        assert payments.letters() == ["[3]"]


@styles
def test_step_without_effect_is_retried_or_follows_on_error(payments, style):
    refused = TransientNoEffectError("nothing was sent")
    refused.__cause__ = TimeoutError()
    payments.script = [refused, NoEffectError("declined")]
    payments.send()
    with payments.worker(payments.handler(style)):
        assert payments.wait_for("errors")[0].properties["JMS_jmsclient_error_text"] == "declined"
        assert payments.steps() == {"pay": "not_done"}
        payments.requeue()
        assert payments.letters() == ["paid 17"]
    assert len(payments.calls) == 3


def no_effect_after_doubt():
    raise NoEffectError("declined") from InDoubtError("the first attempt timed out")


@styles
@pytest.mark.parametrize("in_doubt", ["park", "run", "acknowledge", "dead_letter", "redeliver"])
@pytest.mark.parametrize("outcome", [TimeoutError("no answer"), TransientError("busy"), no_effect_after_doubt])
@pytest.mark.slow_except(6)
def test_any_other_error_parks_the_message(payments, events, style, in_doubt, outcome):
    payments.script = [outcome]
    payments.send()
    with payments.worker(payments.handler(style), in_doubt=in_doubt):
        assert payments.parked() == {"17": "step"}
    assert payments.note().startswith("ended with ")
    assert [event.fields["reason"] for event in events if event.name == "in_doubt"] == ["step"]
    assert (payments.calls, payments.steps(), payments.messages("letters")) == (["17"], {"pay": "unfinished"}, [])


class Suppressing(Middleware):
    def around_handler(self, call):
        return suppress(Exception)


@pytest.mark.parametrize("catcher", ["handler", "middleware", "another error"])
def test_caught_error_still_parks_the_message(payments, catcher):
    def pay(claim: str, delivery: Delivery):
        with suppress(Exception) if catcher != "middleware" else nullcontext():
            delivery.once("pay", payments.transfer, claim)
        delivery.send("letters", "paid")
        if catcher == "another error":
            delivery.fail(TransientError())
            raise TransientError

    payments.script = [TimeoutError()]
    payments.send()
    with payments.worker(pay, middleware=[Suppressing()]):
        assert payments.parked() == {"17": "step"}
    assert (payments.calls, payments.messages("letters")) == (["17"], [])


@styles
@pytest.mark.parametrize(
    ("decision", "letter", "calls"), [({"done": True, "result": "R1"}, "R1", 1), ({"done": False}, "paid 17", 2)]
)
def test_decision_finishes_the_message(payments, style, decision, letter, calls):
    payments.script = [TimeoutError()]
    payments.send()
    with payments.worker(payments.handler(style)):
        payments.parked()
        payments.decide(**decision)
        assert payments.letters() == [letter]
    assert len(payments.calls) == calls


def test_deciding_the_message_as_new_never_clears_its_step(payments):
    payments.script = [TimeoutError("no answer")]
    payments.send()
    with payments.worker(payments.handler()):
        payments.parked()
        payments.history.decide("pay", "17", "new", "on call")
        wait_until(lambda: [parked.attempt for parked in payments.history.in_doubt()] == [2])
        assert payments.parked() == {"17": "step"}
    assert (payments.calls, payments.note()) == (["17"], "ended with TimeoutError: no answer")


@pytest.mark.parametrize(
    "result", ["x" * 65535, "é" * 32768, b"bytes", float("nan"), "\ud800"], ids=lambda result: ascii(result)[:9]
)
@pytest.mark.slow_except(2)
def test_result_that_cannot_be_stored_needs_a_decision_that_it_happened(payments, result):
    payments.script = [result]
    payments.send()
    with payments.worker(payments.handler()):
        assert payments.parked() == {"17": "step"}
        with pytest.raises(IllegalStateError, match="has returned"):
            payments.decide(done=False)
        with pytest.raises(ConfigurationError, match="returns a result"):
            payments.decide(done=True)
        payments.decide(done=True, result="R1")
        assert payments.letters() == ["R1"]
    assert payments.calls == ["17"]


@pytest.mark.parametrize("resolver", [None, lambda request: Status.DUPLICATE, lambda request: Status.IN_DOUBT])
@pytest.mark.parametrize("in_doubt", ["park", "run", "acknowledge", "dead_letter"])
@pytest.mark.slow_except(3)
def test_kill_inside_a_step_parks_the_message(payments, in_doubt, resolver):
    payments.history.claim("pay", "17", source="uuid", lease=0.0)
    payments.history.exchange([Ledger(steps={"pay": StoredStep("started", 1.0, run="killed")}).replacement("pay", "17")])
    payments.send()
    with payments.worker(payments.handler(), in_doubt=in_doubt, resolver=resolver):
        assert payments.parked() == {"17": "step"}
    assert payments.calls == []


def test_late_result_of_a_plain_handler_is_recorded_and_starts_no_further_step(payments):
    answer, ended = threading.Event(), threading.Event()

    def pay(claim: str, delivery: Delivery):
        try:
            reference = delivery.once("pay", payments.transfer, claim)
            delivery.send("letters", delivery.once("book", payments.transfer, reference))
        finally:
            ended.set()

    payments.script = [lambda: answer.wait(TIMEOUT) and "late"]
    payments.send()
    with payments.worker(pay, timeout=0.5, in_doubt="acknowledge"):
        assert payments.parked() == {"17": "timeout"}
        answer.set()
        wait_until(lambda: ended.is_set() and payments.steps() == {"pay": "done"})
        assert payments.calls == ["17"]
        payments.history.decide("pay", "17", "new", "on call")
        assert payments.letters() == ["paid late"]


@pytest.mark.parametrize("limit", ["trigger", "own"])
def test_cancelled_step_parks_the_message(payments, limit):
    async def pay(claim: str, delivery: Delivery):
        with suppress(TimeoutError):
            await asyncio.wait_for(delivery.once("pay", asyncio.sleep, TIMEOUT), 0.3 if limit == "own" else None)

    payments.send()
    with payments.worker(pay, timeout=0.3 if limit == "trigger" else None, in_doubt="run"):
        assert payments.parked() == {"17": "step"}
        wait_until(lambda: payments.note() == "ended with CancelledError")


def test_step_that_outlives_its_handler_parks_the_message(payments):
    tasks = []

    async def pay(claim: str, delivery: Delivery):
        started = asyncio.Event()

        async def transfer():
            started.set()
            await asyncio.sleep(0.1)

        tasks.append(asyncio.create_task(delivery.once("pay", transfer)))
        await started.wait()

    payments.send()
    with payments.worker(pay):
        assert payments.parked() == {"17": "step"}
        wait_until(lambda: payments.steps() == {"pay": "done"})


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_step_that_is_never_awaited_fails_the_message(payments):
    async def pay(claim: str, delivery: Delivery):
        delivery.once("pay", payments.transfer_async, claim).close()

    payments.send()
    with payments.worker(pay):
        assert "never awaited" in payments.wait_for("errors")[0].properties["JMS_jmsclient_error_text"]


def test_concurrent_steps_of_one_message(payments):
    async def pay(claim: str, delivery: Delivery):
        results = await asyncio.gather(*(delivery.once(name, asyncio.to_thread, payments.transfer, name) for name in "abc"))
        if delivery.attempt == 1:
            raise TransientError
        delivery.send("letters", ", ".join(results))

    payments.send()
    with payments.worker(pay):
        assert payments.letters() == ["paid a, paid b, paid c"]
    assert sorted(payments.calls) == ["a", "b", "c"]


@pytest.mark.parametrize(("passes_it", "parked"), [(True, {"2"}), (False, {"1", "2", "3"})])
def test_batch_parks_only_the_message_whose_error_is_passed_to_fail(payments, passes_it, parked):
    def pay(deliveries: list[Delivery]):
        for delivery in deliveries:
            try:
                delivery.send("letters", delivery.once("pay", payments.transfer, delivery.message.body))
            except InDoubtError as error:
                if not passes_it:
                    raise
                delivery.fail(error)

    payments.script = ["paid 1", TimeoutError()]
    for key in "123":
        payments.send(key)
    with payments.worker(pay, batch=3, batch_wait=TIMEOUT):
        assert payments.parked(len(parked)) == dict.fromkeys(parked, "step")
        payments.decide("2", done=True, result="paid 2")
        for key in parked - {"2"}:
            payments.history.decide("pay", key, "new", "on call")
    with payments.worker(pay, batch=3):
        assert sorted(payments.letters(3)) == ["paid 1", "paid 2", "paid 3"]
    assert sorted(payments.calls) == ["1", "2", "3"]


@styles
def test_step_waits_for_the_history_before_and_after_the_call(payments, monkeypatch, events, style):
    monkeypatch.setattr(writer, "RETRY_DELAY", 0.01)
    history = payments.history

    def end_outage():
        attempts = len(history.step_exchanges)
        wait_until(lambda: len(history.step_exchanges) > attempts + 2)
        calls = list(payments.calls)
        history.refuses_steps = False
        return calls

    history.refuses_steps = True
    payments.script = [lambda: setattr(history, "refuses_steps", True) or "R1"]
    payments.send()
    with payments.worker(payments.handler(style)):
        assert end_outage() == []
        wait_until(lambda: history.refuses_steps)
        assert end_outage() == ["17"]
        assert payments.letters() == ["R1"]
    assert [event.name for event in events].count("steps_waiting") == 2


@styles
def test_wait_for_the_history_does_not_count_towards_the_timeout(payments, monkeypatch, style):
    monkeypatch.setattr(writer, "RETRY_DELAY", 0.01)
    payments.history.refuses_steps = True
    payments.send()
    with payments.worker(payments.handler(style), timeout=0.2):
        wait_until(lambda: len(payments.history.step_exchanges) > 30)
        payments.history.refuses_steps = False
        assert payments.letters() == ["paid 17"]


@pytest.mark.parametrize("style", ["plain", "async"])
def test_call_times_out_while_another_waits_for_a_history_that_hangs(payments, style):
    release, is_waiting, exchange = threading.Event(), threading.Event(), payments.history.exchange

    def hanging_exchange(commands):
        if payments.calls and any(command.source == "steps" for command in commands):
            is_waiting.set()
            release.wait(TIMEOUT)
        return exchange(commands)

    def plain(claim: str, delivery: Delivery):
        delivery.send("letters", delivery.once("pay", payments.transfer, claim) if claim == "17" else release.wait(TIMEOUT))

    async def awaiting(claim: str, delivery: Delivery):
        delivery.send(
            "letters", await (delivery.once("pay", payments.transfer_async, claim) if claim == "17" else asyncio.Future())
        )

    payments.history.exchange = hanging_exchange
    payments.send()
    with payments.worker(plain if style == "plain" else awaiting, timeout=0.5, concurrency=2):
        try:
            assert is_waiting.wait(TIMEOUT)
            payments.send("18")
            assert payments.parked() == {"18": "timeout"}
        finally:
            release.set()
        assert payments.letters() == ["paid 17"]


def test_step_that_is_cancelled_during_an_outage_stays_not_done(payments, monkeypatch):
    async def pay(claim: str, delivery: Delivery):
        await asyncio.wait_for(delivery.once("pay", payments.transfer_async, claim), 0.05)

    monkeypatch.setattr(writer, "RETRY_DELAY", 0.01)
    payments.history.refuses_steps = True
    payments.send()
    with payments.worker(pay):
        assert payments.parked() == {"17": "timeout"}
        payments.history.refuses_steps = False
        wait_until(lambda: payments.steps() == {"pay": "not_done"})
    assert payments.calls == []


def test_start_is_confirmed_again_after_a_freeze(payments, monkeypatch):
    """Another run has finished the step by the time this one wakes up."""
    monkeypatch.setattr(call_steps, "MAX_START_DELAY", 0.05)
    exchange = payments.history.exchange

    def freezing_exchange(commands):
        replies = exchange(commands)
        if payments.steps() == {"pay": "unfinished"}:
            time.sleep(0.06)
            ledger = read_ledger(payments.history, "pay", "17").with_step("pay", StoredStep("done", 1.0, "R1"))
            exchange([ledger.replacement("pay", "17")])
        return replies

    payments.history.exchange = freezing_exchange
    payments.send()
    with payments.worker(payments.handler()):
        assert payments.letters() == ["R1"]
    assert payments.calls == []


def test_concurrent_handlers_share_their_exchanges(payments):
    together = threading.Barrier(8)
    exchange = payments.history.exchange

    def pay(claim: str, delivery: Delivery):
        together.wait(TIMEOUT)
        delivery.send("letters", delivery.once("pay", payments.transfer, claim))

    payments.history.exchange = lambda commands: time.sleep(0.05) or exchange(commands)
    for key in range(8):
        payments.send(str(key))
    with payments.worker(pay, concurrency=8):
        payments.letters(8)
    assert max(payments.history.step_exchanges[:2]) >= 4


def test_steps_of_a_success_expire_with_its_entry(payments):
    payments.send()
    with payments.worker(payments.handler(), history_ttl=7200):
        wait_until(lambda: len(payments.history.step_exchanges) == 3)
        payments.history.clock.skipped = 7000
        assert (payments.history.lookup("pay", "17", source="uuid").state, payments.steps()) == (State.COMPLETED, {"pay": "done"})
        payments.history.clock.skipped = 7201
        payments.send()
        assert payments.letters(2) == ["paid 17"] * 2
    assert payments.calls == ["17"] * 2


class WithoutRecords(DurableHistory):
    supports_records = False


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"history": None}, "durable history"),
        ({"history": "memory:"}, "durable history"),
        ({"history": WithoutRecords()}, "WithoutRecords cannot store steps"),
        ({"non_persistent": "bypass"}, "bypasses the history"),
    ],
)
def test_step_that_could_not_be_recorded_is_refused_before_the_call(payments, settings, text):
    errors = []

    def pay(claim: str, delivery: Delivery):
        try:
            delivery.once("pay", payments.transfer, claim)
        except ConfigurationError as error:
            errors.append(str(error))

    payments.send(persistent="non_persistent" not in settings)
    with payments.worker(pay, **settings):
        wait_until(lambda: errors)
    assert text in errors[0]
    assert payments.calls == []


def test_name_can_be_used_again_only_after_no_effect(payments):
    delivery = Delivery.of("17")
    payments.script = [NoEffectError()]
    with pytest.raises(NoEffectError):
        delivery.once("pay", payments.transfer, "17")
    assert delivery.once("pay", payments.transfer, claim="17") == "paid 17"
    with pytest.raises(IllegalStateError, match="already used"):
        delivery.once("pay", payments.transfer, "17")


@pytest.mark.parametrize(
    ("name", "function", "error"),
    [("", str, ConfigurationError), ("a\n", str, ConfigurationError), (str, "pay", ConfigurationError), ("pay", "paid", TypeError)],
)
def test_wrong_arguments_are_refused(name, function, error):
    with pytest.raises(error, match="once: "):
        Delivery.of("17").once(name, function)


def test_limit_of_steps():
    delivery = Delivery.of("17")
    assert [delivery.once(str(number), int, number) for number in range(MAX_STEPS)] == list(range(MAX_STEPS))
    with pytest.raises(ConfigurationError, match="at most 1,000 steps"):
        delivery.once("one more", pytest.fail)


def test_plain_function_is_refused_on_an_event_loop(payments):
    async def pay(delivery):
        with pytest.raises(TypeError, match=r"asyncio\.to_thread"):
            delivery.once("pay", payments.transfer, "17")
        return await delivery.once("pay", partial(payments.transfer_async, "17"))

    assert asyncio.run(pay(Delivery.of("17"))) == "paid 17"


def test_send_inside_a_step_is_refused():
    delivery = Delivery.of("17")
    with pytest.raises(InDoubtError, match="send it after the step"):
        delivery.once("pay", delivery.send, "letters", "paid")
    assert delivery.sent == []


def test_step_after_the_return_is_refused():
    delivery = Delivery.of("17")
    delivery.mark_returned()
    with pytest.raises(IllegalStateError, match="has returned"):
        delivery.once("pay", pytest.fail)
