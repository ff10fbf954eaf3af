"""A listener whose body never ran acknowledges nothing (IF-12)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

import pytest

from jmsclient import Connection, Message
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("IF-12")


async def coroutine(message: Message) -> None:
    pass


def generator(message: Message) -> Iterator[Message]:
    yield message


async def async_generator(message: Message) -> AsyncIterator[Message]:
    yield message


class AsyncCallable:
    async def __call__(self, message: Message) -> None:
        pass


@pytest.mark.parametrize("listener", [coroutine, generator, async_generator, partial(coroutine), AsyncCallable()])
def test_listener_that_would_not_run_is_refused(connection: Connection, listener: Any) -> None:
    session = connection.create_session()
    with pytest.raises(TypeError, match=r"jmsclient\.aio"):
        session.create_consumer("Q", listener=listener)
    assert not session._core.consumers.snapshot
    with session.create_consumer("Q") as consumer, pytest.raises(TypeError, match=r"jmsclient\.aio"):
        consumer.listener = listener


@pytest.mark.parametrize("function", [coroutine, generator, async_generator])
def test_call_that_returns_unstarted_work_has_failed(connection: Connection, put: Callable[..., object], function: Any) -> None:
    put("a")
    counts = []

    def listener(message: Message) -> object:
        counts.append(message.delivery_count)
        return function(message) if len(counts) == 1 else Future()  # a future stands for work that something else runs

    with connection.create_session() as session:
        session.create_consumer("Q", listener=listener)
        wait_until(lambda: len(counts) == 2)
    assert counts == [1, 2]
    assert list(connection.create_session().create_browser("Q")) == []
