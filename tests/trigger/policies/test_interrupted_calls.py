"""A call that timed out or lost its connection may have taken effect, so only a trigger that allows it runs the handler again."""

import asyncio

import pytest

from jmsclient import Delivery, HandlerTimeoutError, Message, NoEffectError, Retry, Status, TransientError, TriggerOptions, Worker
from jmsclient.errors import RequestTimeoutError
from jmsclient.message.dead_letter import REASON
from jmsclient.trigger.state.doubt_notes import note_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-57")
BREAKER = {"on_retry_failure": "suspend"}


def run_failing_once(jms, error, **settings):
    """Send one message to a handler whose first call raises `error`. Return the worker and the calls."""
    calls = []
    worker = Worker(history=settings.pop("history", "sqlite:history.db"))

    @worker.trigger("orders", **settings)
    def charge(order: str):
        calls.append(order)
        if len(calls) == 1:
            raise error

    jms.run(worker)
    jms.send("orders", "17")
    jms.settled()
    return worker, calls


@pytest.mark.parametrize(
    "error", [TimeoutError(), ConnectionResetError(), ConnectionError(), ExceptionGroup("", [TransientError(), BrokenPipeError()])]
)
@pytest.mark.parametrize(
    "settings",
    [
        {"retry": 5},
        {"retry": Retry(5, first=2), "transacted": True},
        {"retry": 5, "resolver": lambda request: Status.NEW},
        {"retry": 5, "in_doubt": "redeliver", "on_error": "redeliver"},
        BREAKER,
        BREAKER | {"retry": Retry(5, on=TransientError)},
    ],
)
@pytest.mark.slow_except(5)
def test_interrupted_call_is_parked(jms, error, settings):
    worker, calls = run_failing_once(jms, error, **settings)
    assert (calls, len(jms.in_doubt), jms.dead_letters) == (["17"], 1, [])
    assert (worker.triggers["orders"].state == "suspended") == ("on_retry_failure" in settings)


@pytest.mark.parametrize("history", [None, "memory:"])
def test_interrupted_call_is_dead_lettered_without_a_durable_history(jms, history):
    _, calls = run_failing_once(jms, TimeoutError(), retry=5, history=history)
    assert (calls, [letter.properties[REASON] for letter in jms.dead_letters]) == (["17"], ["in_doubt: timeout"])


@pytest.mark.parametrize(
    ("error", "settings"),
    [
        (ConnectionRefusedError(), {"retry": 5}),
        (TimeoutError(), {"retry": Retry(5, on=TimeoutError)}),
        (ConnectionResetError(), BREAKER | {"retry": Retry(5, on=OSError)}),
        (TimeoutError(), {"retry": 5, "in_doubt": "run"}),
        (TimeoutError(), {"retry": 5, "in_doubt": "acknowledge"}),
        (TimeoutError(), {"retry": 5, "options": TriggerOptions(abandoned="retry")}),
    ],
)
@pytest.mark.slow_except(2)
def test_call_is_retried_if_that_is_safe_or_wanted(jms, error, settings):
    _, calls = run_failing_once(jms, error, **settings)
    assert (calls, jms.in_doubt, jms.dead_letters) == (["17", "17"], [], [])


@pytest.mark.parametrize("settings", [{}, {"retry": 0}, {"retry": Retry(5, on=TransientError)}])
def test_timeout_is_parked_although_no_retry_could_repeat_it(jms, settings):
    _, calls = run_failing_once(jms, TimeoutError(), **settings)
    assert (calls, len(jms.in_doubt), jms.dead_letters) == (["17"], 1, [])


def caused(error, cause):
    error.__cause__ = cause
    return error


@pytest.mark.parametrize("settings", [BREAKER, {}, {"retry": 5}, {"retry": Retry(5, on=KeyError)}, {"transacted": True}])
@pytest.mark.slow_except(2)
def test_wrapped_timeout_is_parked_with_its_text_and_suspends_nothing(jms, settings):
    worker, calls = run_failing_once(jms, caused(ValueError("no answer"), TimeoutError()), **settings)
    (parked,) = worker.triggers["orders"].declaration.history.list_parked("queue:///orders")
    assert (calls, parked.reason, note_of(parked).text) == (["17"], "timeout", "ValueError: no answer")
    assert (jms.dead_letters, worker.triggers["orders"].state) == ([], "enabled")


@pytest.mark.parametrize(
    ("error", "settings", "runs", "reasons"),
    [
        (ValueError(), {"on_error": "acknowledge"}, 1, []),
        (ValueError(), {"retry": Retry(5, on=ValueError)}, 2, []),
        (ValueError(), {"retry": Retry(0, on=ValueError)}, 1, ["handler_failed"]),
        (ValueError(), {"retry": 5, "on_error": "redeliver"}, 2, []),
        (ValueError(), {"in_doubt": "run"}, 1, ["handler_failed"]),
        (ValueError(), {"retry": 5, "in_doubt": "run"}, 2, []),
        (NoEffectError(), {"retry": 5, "in_doubt": "run"}, 1, ["handler_failed"]),
        (TransientError(), {"retry": 5}, 2, []),
        (NoEffectError(), {}, 1, ["handler_failed"]),
    ],
)
@pytest.mark.slow_except(2)
def test_wrapped_timeout_is_an_ordinary_error_if_the_program_says_so(jms, error, settings, runs, reasons):
    _, calls = run_failing_once(jms, caused(error, TimeoutError()), **settings)
    assert (len(calls), jms.in_doubt, [letter.properties[REASON] for letter in jms.dead_letters]) == (runs, [], reasons)


@pytest.mark.parametrize(("in_doubt", "runs"), [("park", 1), ("acknowledge", 1), ("run", 2)])
def test_clients_failure_to_connect_is_retried_only_if_the_handler_may_run_twice(jms, in_doubt, runs):
    _, calls = run_failing_once(jms, type("ConnectTimeout", (Exception,), {})(), retry=5, in_doubt=in_doubt)
    assert (len(calls), len(jms.dead_letters)) == (runs, 2 - runs)


def test_wrapped_request_timeout_is_not_retried_as_a_clients_error(jms):
    _, calls = run_failing_once(jms, caused(ValueError(), RequestTimeoutError()), retry=5, in_doubt="run")
    assert (calls, len(jms.dead_letters)) == (["17"], 1)


@pytest.mark.parametrize(
    ("settings", "runs"),
    [
        ({}, 1),
        ({"retry": 5}, 1),
        ({"retry": Retry(5, on=TransientError)}, 1),
        ({"retry": Retry(5, on=HandlerTimeoutError)}, 2),
        ({"retry": 5, "in_doubt": "run"}, 2),
    ],
)
@pytest.mark.slow_except(2)
def test_cancelled_async_handler_is_parked_unless_it_may_run_again(jms, settings, runs):
    calls = []
    worker = Worker(history="sqlite:history.db")

    @worker.trigger("orders", timeout=30, **settings)
    async def charge(order: str):
        calls.append(order)
        if len(calls) == 1:
            await asyncio.Event().wait()

    jms.run(worker)
    jms.send("orders", "17")
    wait_until(lambda: calls)
    jms.clock.advance(31)
    jms.settled()
    assert (len(calls), len(jms.in_doubt)) == (runs, 2 - runs)


def test_interrupted_message_of_a_batch_is_parked_while_another_is_retried(jms):
    calls = []
    errors = {"cut": ConnectionResetError(), "busy": TransientError()}
    worker = Worker(history="sqlite:history.db")

    @worker.trigger("orders", retry=5, batch=2, batch_wait=5)
    def charge(messages: list[Message], deliveries: list[Delivery]):
        for message, delivery in zip(messages, deliveries, strict=True):
            calls.append(message.text)
            if delivery.attempt == 1:
                delivery.fail(errors[message.text])

    jms.run(worker)
    for order in errors:
        jms.send("orders", order)
    jms.settled()
    assert (calls, [parked.message.text for parked in jms.in_doubt]) == (["cut", "busy", "busy"], ["cut"])


@pytest.mark.rule("TR-59")
@pytest.mark.parametrize(
    ("settings", "body", "failures"),
    [
        ({}, {"id": 1}, 10),
        ({"suspend_after": None}, {"id": 1}, 12),
        ({}, "not JSON", 12),
        ({"id_from": "body.missing"}, {"id": 1}, 12),
        ({"options": TriggerOptions(body_check=lambda message: message.body["missing"])}, {"id": 1}, 12),
        ({"suspend_after": 10}, "not JSON", 10),
    ],
)
@pytest.mark.slow_except(2)
def test_breaker_suspends_after_ten_failed_handler_calls(jms, settings, body, failures):
    worker = Worker(history="sqlite:history.db")

    @worker.trigger("orders", **BREAKER, **settings)
    def charge(order: dict):
        raise OSError("a client's own connection error")

    jms.run(worker)
    for _ in range(failures):
        jms.send("orders", body)
        jms.settled()
    assert (len(jms.dead_letters), worker.triggers["orders"].state == "suspended") == (failures, failures == 10)
