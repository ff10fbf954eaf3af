"""Tests application functions that misbehave.

Any exception fails only the current message and never stops or blocks the trigger (TR-45, TR-55, TR-57, TR-60, TR-63). A handler
that only returns a coroutine or generator has not handled its message (TR-37).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Generator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, Message, Retry, Status, TransientError, TriggerOptions, Worker
from jmsclient.errors import ConfigurationError
from jmsclient.events import Event
from jmsclient.history import open_history
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.trigger.declaration import binding
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"


class UnprintableError(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no words")


class BusyError(TransientError):
    """An application's error class that does not call the base class constructor."""

    def __init__(self, retry_after: Any = None) -> None:
        if retry_after is not None:
            self.retry_after = retry_after


UNUSUAL_ERRORS = [
    SystemExit(3),
    KeyboardInterrupt(),
    GeneratorExit(),
    UnprintableError(),
    asyncio.CancelledError(),
    MemoryError(),
    RecursionError("too deep"),
    ValueError("\udcff\x00 two\nlines"),
    ValueError("x" * 100_000),
]


def handler(mode: str, error: BaseException) -> Callable[..., Any]:
    def plain(body: str) -> None:
        raise error

    async def awaited(body: str) -> None:
        raise error

    def batch(bodies: list[str]) -> None:
        raise error

    functions: dict[str, Callable[..., Any]] = {"async": awaited, "batch": batch}
    return functions.get(mode, plain)


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize("mode", ["serial", "threads", "async", "batch", "transacted"])
@pytest.mark.parametrize("error", UNUSUAL_ERRORS, ids=lambda error: type(error).__name__)
@pytest.mark.slow_except(9)
def test_any_handler_exception_dead_letters_message_and_trigger_continues(
    backend: ScriptedBackend, events: list[Event], error: BaseException, mode: str
) -> None:
    worker = Worker(backend.url, history="memory:")
    settings: dict[str, dict[str, Any]] = {"threads": {"concurrency": 2}, "batch": {"batch": 2}, "transacted": {"transacted": True}}
    worker.trigger(Q, **settings.get(mode, {}))(handler(mode, error))
    with worker:
        for text in ("a", "b"):  # deliver the second message only after the first has failed
            sent = len(backend.dead_letters)
            backend.deliver(Q, text)
            wait_until(lambda: len(backend.dead_letters) > sent)  # noqa: B023  # the lambda is called within this iteration
        assert worker.triggers[Q].error is None
    texts = [event.text for event in events if event.name == "handler_failed"]
    assert len(texts) == 2
    assert all(text.isprintable() and type(error).__name__ in text and len(text) < 3000 for text in texts)


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize("after", [None, 0, "soon", float("nan"), float("inf"), -1, True, timedelta(milliseconds=1)], ids=repr)
@pytest.mark.slow_except(2)
def test_transient_error_subclass_is_retried_even_if_its_retry_after_value_is_invalid(backend: ScriptedBackend, after: Any) -> None:
    attempts: list[int] = []
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, retry=Retry(1, first=0.001, factor=1))
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        if delivery.attempt == 1:
            raise BusyError(after)

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: backend.settlements)
    assert attempts == [1, 2]
    assert verbs(backend) == [Verb.ACCEPT]
    assert str(BusyError()) == ""


@pytest.mark.rule("TR-60")
@pytest.mark.parametrize("error", [SystemExit(1), KeyboardInterrupt(), UnprintableError()], ids=lambda error: type(error).__name__)
def test_monitor_is_called_again_after_any_exception(backend: ScriptedBackend, events: list[Event], error: BaseException) -> None:
    monitor_calls: list[int] = []

    def monitor() -> bool:
        monitor_calls.append(1)
        if len(monitor_calls) < 3:
            raise error
        return True

    worker = Worker(backend.url, history="memory:")
    quick = TriggerOptions(monitor_interval=0.01)

    @worker.trigger(Q, on_retry_failure="suspend", monitor=monitor, options=quick)
    def book(delivery: Delivery) -> None:
        if len(monitor_calls) < 3:
            raise TransientError("down")

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: Verb.ACCEPT in verbs(backend))
    assert [event.name for event in events].count("monitor_failed") == 2


@pytest.mark.rule("TR-48")
def test_system_exit_in_body_conversion_fails_only_that_message(backend: ScriptedBackend, monkeypatch: pytest.MonkeyPatch) -> None:
    def converter(hint: Any, problems: object = None) -> Callable[[Any], Any]:
        def convert(body: Any) -> Any:
            if body == "bad":
                raise SystemExit(1)
            return body

        return convert

    monkeypatch.setattr(binding, "converter", converter)
    ran: list[str] = []
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, batch=3)
    def book(bodies: list[str]) -> None:
        ran.extend(bodies)

    with worker:
        backend.deliver(Q, ["a", "bad", "c"])
        wait_until(lambda: len(backend.settlements) == 3)
    assert sorted(ran) == ["a", "c"]
    assert len(backend.dead_letters) == 1


@pytest.mark.rule("TR-63")
def test_system_exit_in_activation_function_fails_only_its_message(backend: ScriptedBackend, tmp_path: Path) -> None:
    def activation(message: Message) -> str:
        raise SystemExit(1)

    worker = Worker(backend.url, history=f"sqlite:{tmp_path / 'history.db'}")

    @worker.join([Q, "queue:///payments"], "and", activation)
    def book(messages: list[Message]) -> None:
        raise AssertionError("no set is complete")

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: backend.dead_letters)
        assert all(trigger.error is None for trigger in worker.triggers.values())


async def coroutine() -> None:
    raise AssertionError("it is awaited by nobody")


def generator() -> Generator[int]:
    yield 1


async def async_generator() -> AsyncGenerator[int]:
    yield 1


@pytest.mark.rule("TR-37")
@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.parametrize("make", [lambda: coroutine(), generator, async_generator])
@pytest.mark.slow_except(2)
def test_sync_handler_returning_coroutine_or_generator_fails(
    backend: ScriptedBackend, make: Callable[[], Any], concurrency: int
) -> None:
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, concurrency=concurrency)
    def book(body: str) -> Any:
        return make()

    @worker.trigger("queue:///whole", concurrency=concurrency)
    def whole(message: Message) -> Any:
        return make()

    @worker.trigger("queue:///batch", batch=2)
    def batch(bodies: list[str]) -> Any:
        return make()

    @worker.trigger("queue:///result")
    def result(body: str) -> int:
        return 17  # an ordinary return value is ignored

    with worker:
        for queue in (Q, "queue:///whole", "queue:///batch", "queue:///result"):
            backend.deliver(queue, "a")
        wait_until(lambda: len(backend.settlements) == 4)
    texts = [
        settlement.outcome.properties["JMS_jmsclient_error_text"]
        for settlement in backend.settlements
        if settlement.outcome.properties
    ]
    assert len(texts) == 3
    assert all("declare it and any decorator's wrapper `async def`" in str(text) for text in texts)


@pytest.mark.rule("TR-55")
def test_invalid_resolver_result_leaves_message_in_doubt(backend: ScriptedBackend, events: list[Event]) -> None:
    class BrokenRepr:
        def __repr__(self) -> str:
            raise SystemExit(1)

    results: list[Any] = [coroutine(), BrokenRepr(), (), (BrokenRepr(), 1), (Status.NEW,)]
    worker = Worker(backend.url)

    @worker.trigger(Q, resolver=lambda request: results[int(request.message.text)], in_doubt="acknowledge")
    def book(body: str) -> None:
        assert body == "4"

    with worker:
        for number in range(5):
            backend.deliver(Q, str(number), delivery_count=2)
        wait_until(lambda: len(backend.settlements) == 5)
    assert verbs(backend) == [Verb.ACCEPT] * 5
    assert [event.name for event in events].count("resolver_failed") == 4


class Handler:
    def book(self, body: str) -> None:
        """Do nothing. The test passes this method without an instance."""


@pytest.mark.parametrize(
    "function", [dict, int, Handler, 3, None, Handler.book], ids=lambda value: getattr(value, "__name__", repr(value))
)
def test_invalid_handler_raises_configuration_error(function: Any) -> None:
    with pytest.raises(ConfigurationError, match="expected"):
        Worker("embedded:").trigger(Q)(function)


def takes_no_arguments() -> bool:
    return True


def takes_two_arguments(first: Any, second: Any) -> Status:
    return Status.NEW


async def async_monitor() -> bool:
    return False


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("resolver", "is_booked"),
        ("resolver", takes_no_arguments),
        ("resolver", takes_two_arguments),
        ("monitor", 5),
        ("monitor", async_monitor),
        ("monitor", takes_two_arguments),
        ("transacted", "yes"),
        ("options", {"strict": True}),
        ("history", 5),
        ("history", Path("history.db")),
        ("name", 5),
        ("name", "\ud800"),
    ],
    ids=lambda value: getattr(value, "__name__", repr(value)),
)
def test_setting_of_wrong_type_is_named_in_error(setting: str, value: Any) -> None:
    worker = Worker("embedded:", history="memory:")
    settings: dict[str, Any] = {setting: value} | ({"on_retry_failure": "suspend"} if setting == "monitor" else {})

    def declare_and_start() -> None:
        worker.trigger(Q, **settings)(takes_no_arguments)
        worker.start()

    with pytest.raises(ConfigurationError, match=f"^{setting}="):
        declare_and_start()


@pytest.mark.rule("TR-33")
@pytest.mark.parametrize("name", [5, b"shop", "\ud800"], ids=repr)
def test_invalid_worker_name_and_namespace_are_rejected(name: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"^name="):
        Worker("embedded:", name=name)
    with pytest.raises(ConfigurationError, match=r"^namespace="):
        open_history("memory:", namespace=name)


@pytest.mark.rule("TR-47")
def test_system_exit_in_body_check_fails_only_its_message(backend: ScriptedBackend) -> None:
    def parts(message: Message) -> bytes:
        raise SystemExit(1)

    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, options=TriggerOptions(body_check=parts))(takes_no_arguments)
    with worker:
        backend.deliver(Q, ["a", "b"])
        wait_until(lambda: len(backend.dead_letters) == 2)
        assert worker.triggers[Q].error is None


def test_worker_rejects_history_or_options_of_wrong_type() -> None:
    wrong: Any = 5
    with pytest.raises(ConfigurationError, match="history=<int>"):
        Worker("embedded:", history=wrong)
    with pytest.raises(ConfigurationError, match="options=<int>"):
        Worker("embedded:", options=wrong)


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize(
    "wrong",
    [
        {"priority": 99},
        {"priority": "4"},
        {"time_to_live": -1},
        {"time_to_live": "1"},
        {"delivery_delay": "soon"},
        {"delivery_delay": -1},
    ],
    ids=repr,
)
def test_invalid_send_option_raises_inside_handler(backend: ScriptedBackend, wrong: dict[str, Any]) -> None:
    error_texts: list[str] = []
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q)
    def book(delivery: Delivery) -> None:
        with pytest.raises(ConfigurationError, match=next(iter(wrong))) as caught:
            delivery.send("queue:///invoices", "x", **wrong)
        error_texts.append(str(caught.value))
        delivery.send("queue:///invoices", "y", priority=9, time_to_live=60.0, delivery_delay=0.0)

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: backend.settlements)
    assert verbs(backend) == [Verb.ACCEPT]
    assert len(error_texts) == 1
    assert [content.body() for content in backend.waiting("queue:///invoices")] == ["y"]
