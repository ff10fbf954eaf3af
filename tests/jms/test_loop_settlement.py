"""A close acknowledges the current message of a `for` loop only if its work has finished (IF-39)."""

from __future__ import annotations

import asyncio
import pickle
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, MessageConsumer, Session, aio, connect
from jmsclient.jms.receiving.loop_settlement import _warn_of_closed_generator
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("IF-39")
RETURNED, ACKNOWLEDGED = ["a", "b"], ["b"]


class Shop:
    """A consumer of the messages "a" and "b", on a connection that the test may close."""

    def __init__(self, observer: Connection, connection: Connection, mode: AcknowledgeMode) -> None:
        self._observer = observer.create_session()
        self._observer.create_producer("Q").send_many(["a", "b"])
        self.connection = connection
        self.session: Session = connection.create_session(mode)
        self.consumer: MessageConsumer = self.session.create_consumer("Q")

    def left(self) -> list[str | None]:
        self.connection.close()
        with self._observer.create_consumer("Q") as consumer:
            return sorted(message.text for message in iter(consumer.receive_no_wait, None))


@pytest.fixture(params=[AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK], ids=lambda mode: mode.name)
def shop(request: pytest.FixtureRequest) -> Iterator[Shop]:
    with connect("embedded:loop-settlement") as observer, connect("embedded:loop-settlement") as connection:
        yield Shop(observer, connection, request.param)


def on_thread(call: Callable[[], object]) -> None:
    thread = threading.Thread(target=call)
    thread.start()
    thread.join(TIMEOUT)


def in_handler(call: Callable[[], object], form: str = "lambda") -> None:
    def unused_arguments(call: Callable[[], object], number: int, frame: object) -> None:
        del number, frame
        call()

    def uninstalls_itself(*_: object) -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        call()

    handlers: dict[str, Any] = {"lambda": lambda *_: call(), "partial": partial(unused_arguments, call), "once": uninstalls_itself}
    previous = signal.signal(signal.SIGINT, handlers[form])
    try:
        signal.raise_signal(signal.SIGINT)
    finally:
        signal.signal(signal.SIGINT, previous)


BESIDE_THE_LOOP = pytest.mark.parametrize(
    "beside", [on_thread, in_handler, partial(in_handler, form="partial"), partial(in_handler, form="once")]
)


@pytest.mark.parametrize("closed", ["consumer", "session", "connection"])
@pytest.mark.parametrize(
    ("error", "expected"),
    [(KeyError(), RETURNED), (KeyboardInterrupt(), RETURNED), (SystemExit(1), RETURNED), (SystemExit(0), RETURNED)],
)
@pytest.mark.slow_except(6)
def test_close_in_finally_returns_message_after_failure(shop: Shop, closed: str, error: BaseException, expected: list[str]) -> None:
    with suppress(type(error)):
        try:
            for _ in shop.consumer:
                raise type(error)(*error.args)
        finally:
            getattr(shop, closed).close()
    assert shop.left() == expected


def test_clean_exit_from_except_block_returns_message(shop: Shop) -> None:
    with suppress(SystemExit):
        try:
            try:
                next(shop.consumer)
                raise KeyError
            except KeyError:
                sys.exit(0)
        finally:
            shop.consumer.close()
    assert shop.left() == RETURNED


@pytest.mark.parametrize(("fails", "expected"), [(False, ACKNOWLEDGED), (True, RETURNED)])
def test_loop_inside_except_block_is_settled_by_its_own_outcome(shop: Shop, fails: bool, expected: list[str]) -> None:
    try:
        raise OSError
    except OSError:
        with suppress(KeyError):
            try:
                for _ in shop.consumer:
                    if fails:
                        raise KeyError from None
                    break
            finally:
                shop.consumer.close()
    assert shop.left() == expected


@pytest.mark.parametrize("closed", ["consumer", "connection"])
def test_close_by_loop_body_acknowledges(shop: Shop, closed: str) -> None:
    for _ in shop.consumer:
        getattr(shop, closed).close()
        break
    assert shop.left() == ACKNOWLEDGED


def test_close_from_another_thread_after_break_acknowledges(shop: Shop) -> None:
    for _ in shop.consumer:
        break
    on_thread(shop.consumer.close)
    assert shop.left() == ACKNOWLEDGED


@BESIDE_THE_LOOP
@pytest.mark.parametrize(("fails", "expected"), [(False, ACKNOWLEDGED), (True, RETURNED)])
@pytest.mark.slow_except(4)
def test_close_beside_loop_leaves_message_to_next_step(shop: Shop, beside: Any, fails: bool, expected: list[str]) -> None:
    with suppress(KeyError):
        for _ in shop.consumer:
            beside(shop.consumer.close)
            assert shop.consumer.closed
            if fails:
                raise KeyError
    assert shop.left() == expected


@BESIDE_THE_LOOP
def test_session_close_beside_loop_returns_message(shop: Shop, beside: Any) -> None:
    for _ in shop.consumer:
        beside(shop.session.close)
    assert shop.left() == RETURNED


def test_break_and_normal_close_acknowledge_after_close_beside_loop(shop: Shop) -> None:
    with shop.consumer:
        for _ in shop.consumer:
            in_handler(shop.consumer.close)
            break
    assert shop.left() == ACKNOWLEDGED


def test_dropped_consumer_returns_message_that_was_left_to_its_loop(shop: Shop) -> None:
    for _ in shop.consumer:
        on_thread(shop.consumer.close)
        break
    del shop.consumer
    wait_until(lambda: len(list(shop.session.create_browser("Q"))) == 2)
    assert shop.left() == RETURNED


@pytest.mark.parametrize("then", ["raise", "recover"])
def test_acknowledged_message_is_not_redelivered(shop: Shop, then: str) -> None:
    with suppress(KeyError), shop.consumer:
        for message in shop.consumer:
            message.acknowledge()
            if then == "recover":
                shop.session.recover()
                assert next(shop.consumer).text == "b"
            raise KeyError
    assert shop.left() == ACKNOWLEDGED


def test_acknowledge_is_ignored_for_copy_and_after_close(shop: Shop) -> None:
    message = next(shop.consumer)
    pickle.loads(pickle.dumps(message)).acknowledge()
    on_thread(shop.session.close)
    message.acknowledge()
    assert shop.left() == RETURNED


PROGRAM = """
import atexit, sys, jmsclient
from jmsclient.buffer.intake import Intake
Intake.settle = lambda self, arrivals, outcome: print(outcome.verb.name)
connection = jmsclient.connect("embedded:")
{setup}
session = connection.create_session()
session.create_producer("Q").send("a")
consumer = session.create_consumer("Q")
for message in consumer:
    {body}
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setup", "body", "expected"),
    [
        ("", "1 / 0", "RETRY"),
        ("atexit.register(connection.close)", "1 / 0", "RETRY"),
        ("sys.excepthook = lambda *_: connection.close()", "1 / 0", "RETRY"),
        ("", "sys.exit(0)", "RETRY"),
    ],
)
def test_exit_hook_returns_message_after_uncaught_exception(setup: str, body: str, expected: str) -> None:
    command = [sys.executable, "-c", PROGRAM.format(setup=setup, body=body)]
    assert subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT).stdout.split() == [expected]


@pytest.mark.slow
@pytest.mark.parametrize(("body", "ending", "expected"), [("break", "1 / 0\nconnection.close()", "ACCEPT"), ("1 / 0", "", "RETRY")])
def test_error_at_interactive_prompt_counts_only_at_exit(body: str, ending: str, expected: str) -> None:
    lines = PROGRAM.format(setup="", body=body) + f"\n{ending}\n"
    result = subprocess.run([sys.executable, "-i"], input=lines, capture_output=True, text=True, timeout=TIMEOUT)
    assert result.stdout.split()[-1] == expected


def test_error_that_a_test_runner_recorded_is_no_failure(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    next(shop.consumer)
    with pytest.raises(KeyError) as caught:
        raise KeyError
    monkeypatch.setattr(sys, "last_value", caught.value, raising=False)
    monkeypatch.setattr(sys, "last_traceback", caught.tb, raising=False)
    assert shop.left() == ACKNOWLEDGED


@pytest.mark.parametrize("arguments", [(), (None, None), (0, None), (signal.SIGTERM, None)])
def test_direct_call_of_a_signal_handler_is_an_ordinary_close(shop, arguments):
    def shutdown(*_):
        shop.connection.close()

    previous = signal.signal(signal.SIGTERM, shutdown)
    try:
        for _ in shop.consumer:
            shutdown(*arguments)
    finally:
        signal.signal(signal.SIGTERM, previous)
    assert shop.left() == ACKNOWLEDGED


@pytest.mark.parametrize("block", [closing, lambda connection: connection], ids=["close", "with"])
@pytest.mark.parametrize(("acknowledges", "left", "warnings"), [(False, RETURNED, 1), (True, ACKNOWLEDGED, 0)])
def test_closed_generator_warns_if_its_message_returns(shop, caplog, block, acknowledges, left, warnings):
    def orders():
        with block(shop.connection):
            yield from shop.consumer

    _warn_of_closed_generator.cache_clear()
    with closing(orders()) as messages:
        message = next(messages)
        if acknowledges:
            message.acknowledge()
    assert (shop.left(), caplog.text.count("message.acknowledge()")) == (left, warnings)


@pytest.mark.parametrize("is_collected", [False, True])
def test_closed_async_generators_warn_once(shop, caplog, is_collected):
    async def orders():
        async with aio.connect("embedded:loop-settlement") as connection:
            session = await connection.create_session()
            consumer = await session.create_consumer("Q")
            async for message in consumer:
                yield message

    async def take_one():
        messages = orders()
        await anext(messages)
        if not is_collected:
            await messages.aclose()
        del messages
        await asyncio.sleep(0)  # the loop starts a task that closes a collected generator
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    _warn_of_closed_generator.cache_clear()
    shop.connection.close()
    for _ in range(2):
        asyncio.run(take_one())
    assert (shop.left(), caplog.text.count("message.acknowledge()")) == (RETURNED, 1)
