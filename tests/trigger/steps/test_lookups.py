"""A lookup settles an unfinished step, and a wrong declaration is refused before anything is called."""

import asyncio
import logging
import subprocess
import sys
from datetime import timedelta
from functools import partial, wraps
from pathlib import Path

import pytest

from jmsclient import ConfigurationError, Delivery, Done, NoEffectError, NotDone, resolved_by
from tests.support.lookups import AFTER

pytestmark = pytest.mark.rule("TR-87")
styles = pytest.mark.parametrize("style", ["plain", "async", "to_thread"])


@styles
def test_done_finishes_the_step(bank, events, style):
    bank.answers = [Done("R1")]
    with bank.worker(bank.handler(style)):
        assert (bank.parked(), bank.questions, bank.due_in()) == ({"17": "step"}, [], 0)
        assert bank.rerun()
    assert (bank.letters(), bank.calls, bank.questions) == (["R1"], ["17"], ["17"])
    assert bank.history.steps("pay", "17")[0].decided_by == "its lookup"
    assert [(event.level, event.fields["step"]) for event in events if event.name == "step_asked"] == [(logging.INFO, "pay")]


@styles
def test_function_is_called_again_after_two_answers_that_are_far_enough_apart(bank, style):
    with bank.worker(bank.handler(style)):
        bank.parked()
        assert not bank.rerun()
        assert not bank.rerun(waited=AFTER - 100)
        assert (bank.calls, 0 < bank.due_in() <= 100) == (["17"], True)
        bank.history.clock.skipped += 100
        assert bank.due_in() == 0
        assert bank.rerun()
    assert (bank.letters(), bank.calls, len(bank.questions)) == (["paid 17"], ["17", "17"], 3)


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (OSError("refused"), "has failed with OSError: refused"),
        (NoEffectError("refused"), "has failed with NoEffectError: refused"),
        (None, "has returned None"),
        (False, "has returned a bool"),
        (lambda: NotDone, "has returned a type"),
        (Done(), "has found the effect, but its result does not fit: the result is a None, expected str"),
    ],
)
def test_any_other_answer_is_unknown_and_restarts_the_wait(bank, events, answer, text):
    bank.answers = [NotDone(), answer]
    with bank.worker(bank.handler()):
        bank.parked()
        bank.rerun()
        assert not bank.rerun(waited=AFTER)
        assert bank.history.steps("pay", "17")[0].lookup_answer.startswith(text)
        assert not bank.rerun(waited=AFTER)
    assert bank.calls == ["17"]
    assert [event.level for event in events if event.name == "step_asked"] == [logging.INFO, logging.WARNING, logging.INFO]


def test_step_that_was_parked_before_its_lookup_existed_is_asked(bank):
    def pay(claim: str, delivery: Delivery):
        transfer = bank.transfer if delivery.attempt == 1 else resolved_by(bank.find, after=AFTER)(bank.transfer)
        delivery.send("letters", delivery.once("pay", transfer, claim))

    with bank.worker(pay):
        bank.parked()
        assert bank.due_in() is None
        assert not bank.rerun()
        assert bank.due_in() > 0
        assert bank.rerun(waited=AFTER)


def test_each_message_of_a_batch_is_asked_about(bank):
    transfer = resolved_by(bank.find, after=AFTER)(bank.transfer)

    def pay(claims: list[str], deliveries: list[Delivery]):
        for claim, delivery in zip(claims, deliveries, strict=True):
            delivery.send("letters", delivery.once("pay", transfer, claim))

    bank.answers = [Done("R1")]
    with bank.worker(pay, batch=2):
        bank.parked()
        assert bank.rerun()
    assert (bank.letters(), bank.calls) == (["R1"], ["17"])


def test_one_run_asks_about_all_parallel_steps(bank):
    transfer = resolved_by(bank.find_async, after=AFTER)(bank.transfer_async)

    async def pay(claim: str, delivery: Delivery):
        async def fail_together(name):
            await both_started.wait()
            raise TimeoutError

        both_started = asyncio.Barrier(2)
        if delivery.attempt == 1:
            function = wraps(transfer)(fail_together)
            await asyncio.gather(*(delivery.once(name, function, name) for name in "ab"), return_exceptions=True)
        else:
            for step in [delivery.once(name, transfer, name) for name in "ab"]:
                await asyncio.gather(step, return_exceptions=True)

    with bank.worker(pay):
        bank.parked()
        assert not bank.rerun()
    assert (bank.questions, bank.calls) == (["a", "b"], [])


def test_lookup_gets_the_arguments_of_a_method_and_a_partial(bank):
    class Provider:
        def find(self, token, claim, *, currency):
            return Done(f"{type(self).__name__} {token} {claim} {currency}")

        @resolved_by(find, after=timedelta(minutes=10))
        def pay(self, token, claim, *, currency) -> str:
            raise TimeoutError

    def pay(claim: str, delivery: Delivery):
        delivery.send("letters", delivery.once("pay", partial(Provider().pay, "T"), claim, currency="EUR"))

    with bank.worker(pay):
        bank.parked()
        assert bank.rerun()
    assert bank.letters() == ["Provider T 17 EUR"]


def test_lookup_cannot_send(bank):
    def pay(claim: str, delivery: Delivery):
        delivery.once("pay", resolved_by(partial(delivery.send, "letters"), after=AFTER)(bank.transfer), claim)

    with bank.worker(pay):
        bank.parked()
        assert not bank.rerun()
    assert "IllegalStateError: send" in bank.history.steps("pay", "17")[0].lookup_answer


def find(claim):
    return NotDone()


async def find_async(claim):
    return NotDone()


@pytest.mark.parametrize("after", [0, -1, True, "600", None, float("inf"), float("nan"), timedelta(0)], ids=repr)
def test_wrong_after_is_refused(after):
    with pytest.raises(ConfigurationError, match="expected a positive number of seconds"):
        resolved_by(find, after=after)


@pytest.mark.parametrize(
    ("lookup", "function", "text"),
    [
        (NotDone(), find, "pass the function, not a call"),
        (find, "pay", "expected a function to decorate"),
        (find, find_async, "must both be async def, or both be plain"),
        (find_async, find, "must both be async def, or both be plain"),
    ],
)
def test_wrong_pair_is_refused(lookup, function, text):
    with pytest.raises(ConfigurationError, match=text):
        resolved_by(lookup, after=1)(function)


def test_lookup_that_cannot_be_called_is_refused_before_the_function_runs():
    calls = []
    with pytest.raises(TypeError, match="find must take the arguments of step 'pay'"):
        Delivery.of("").once("pay", resolved_by(find, after=1)(lambda *args: calls.append(args)), "17", "EUR")
    blocking = wraps(resolved_by(find_async, after=1)(find_async))(lambda claim: calls.append(claim))
    with pytest.raises(TypeError, match="must not be async"):
        Delivery.of("").once("pay", blocking, "17")
    assert calls == []


def test_decorated_function_can_be_called_directly():
    assert resolved_by(find, after=1)(str.upper)("a") == "A"
    assert asyncio.run(resolved_by(find_async, after=1)(find_async)("a")) == NotDone()


@pytest.mark.slow
@pytest.mark.timeout(600)  # without its cache, mypy reads the whole library
def test_type_checker_refuses_only_mistaken_lookups():
    program = Path(__file__).with_name("typed_lookups.py")
    result = subprocess.run([sys.executable, "-m", "mypy", program], cwd=program.parents[3], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
