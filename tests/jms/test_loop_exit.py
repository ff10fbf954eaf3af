"""A loop returns its current message if an exception ends it, and only then. These tests depend on the Python version (IF-39)."""

import asyncio
from contextlib import suppress
from itertools import islice, takewhile
from uuid import uuid4

import pytest

from jmsclient import aio, connect
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("IF-39")


def fail(*_):
    raise KeyError


def failing_lines():
    yield "first"
    fail()


def passed_on(consumer):
    for message in consumer:  # noqa: UP028
        yield message


def delegated(consumer):
    yield from consumer


def guarded(source, convert):
    for message in source():
        try:
            yield convert(message)
        finally:
            len("")


def leave_a_guarded_generator(source):
    for _ in guarded(source, id):
        break


def raise_behind_a_guarded_generator(source):
    for _ in guarded(source, id):
        fail()


def raise_in_a_guarded_generator(source):
    for _ in guarded(source, fail):
        pass


def leave_by_break(source):
    for _ in source():
        break


def leave_by_return(source):
    for message in source():
        with suppress(KeyError):
            return message.text
    return None


def leave_after_a_caught_error(source):
    for _ in source():
        try:
            fail()
        except KeyError:
            break


def leave_by_next(source):
    next(iter(source()))


def leave_by_islice(source):
    for _ in islice(source(), 1):
        pass


def leave_by_list(source):
    list(islice(source(), 1))


def leave_by_comprehension(source):
    return [message.text for message in islice(source(), 1)]


def leave_by_search(source):
    next(message for message in source() if message.text == "a")


def leave_by_takewhile(source):
    for _ in takewhile(lambda _: False, source()):
        pass


def leave_a_held_iterator(source):
    messages = iter(source())
    next(messages)


def raise_in_the_body(source):
    for _ in source():
        raise KeyError


def raise_in_a_call(source):
    for _ in enumerate(islice(source(), 2)):
        fail()


def raise_in_an_inner_loop(source):
    for _ in source():
        for _ in failing_lines():
            pass


def raise_through_finally(source):
    for _ in source():
        try:
            fail()
        finally:
            len("")


def raise_in_a_mapped_loop(source):
    for _ in map(fail, source()):
        pass


def raise_in_a_mapped_list(source):
    list(map(fail, source()))


def raise_in_a_comprehension(source):
    return [fail(message) for message in source()]


def raise_in_a_generator_expression(source):
    sum(fail(message) for message in source())


def raise_behind_a_generator_expression(source):
    list(map(fail, (message for message in source())))


def raise_with_a_held_iterator(source):
    messages = iter(source())
    fail(next(messages))


def discard(errors):
    errors.pop()


def raise_and_discard_the_error_elsewhere(source):
    errors = []
    try:
        raise_with_a_held_iterator(source)
    except KeyError as error:
        errors.append(error)
    discard(errors)


def raise_system_exit(source):
    for _ in source():
        raise SystemExit(0)


async def leave_async_by_break(consumer):
    async for _ in consumer:
        await asyncio.sleep(0)
        break


async def leave_async_by_return(consumer):
    async for message in consumer:
        return message
    return None


async def leave_async_by_anext(consumer):
    await anext(aiter(consumer))


async def leave_async_a_held_iterator(consumer):
    messages = aiter(consumer)
    await anext(messages)
    await asyncio.sleep(0)


async def raise_async_in_the_body(consumer):
    async for _ in consumer:
        fail()


async def raise_async_in_an_await(consumer):
    async for _ in consumer:
        await asyncio.to_thread(fail)


async def raise_async_in_an_inner_loop(consumer):
    async for _ in consumer:
        for _ in failing_lines():
            pass


LOOPS = [function for name, function in list(globals().items()) if name.startswith(("leave_", "raise_"))]


@pytest.fixture
def url():
    return f"embedded:{uuid4().hex}"


@pytest.fixture
def left(url):
    """Send two messages, and return a function that lists those that are still on the queue."""
    with connect(url) as observer:
        observer.create_session().create_producer("Q").send_many(["a", "b"])
        yield lambda: sorted(message.text for message in observer.create_session().create_browser("Q"))


def expected_after(loop):
    return ["a", "b"] if loop.__name__.startswith("raise_") else ["b"]


@pytest.mark.parametrize("wrap", [lambda consumer: consumer, passed_on, delegated], ids=["plain", "generator", "yield from"])
@pytest.mark.parametrize("loop", [loop for loop in LOOPS if "async" not in loop.__name__])
@pytest.mark.slow_except(15)
def test_loop_is_settled_by_how_it_ended(url, left, loop, wrap):
    with connect(url) as connection, connection.create_session().create_consumer("Q") as consumer, suppress(KeyError, SystemExit):
        loop(lambda: wrap(consumer))
    assert left() == expected_after(loop)


@pytest.mark.parametrize("in_task", [False, True])
@pytest.mark.parametrize("loop", [loop for loop in LOOPS if "async" in loop.__name__])
@pytest.mark.slow_except(4)
def test_async_loop_is_settled_by_how_it_ended(url, left, loop, in_task):
    async def main():
        async with aio.connect(url) as connection, await (await connection.create_session()).create_consumer("Q") as consumer:
            with suppress(KeyError):
                await (asyncio.create_task(loop(consumer)) if in_task else loop(consumer))
            await asyncio.sleep(0)

    asyncio.run(main())
    assert left() == expected_after(loop)


def test_earlier_iterator_does_not_return_a_later_loops_message(url, left):
    async def main():
        async with aio.connect(url) as connection, await (await connection.create_session()).create_consumer("Q") as consumer:
            earlier = aiter(consumer)
            await anext(earlier)
            async for _ in consumer:
                del earlier
                break

    asyncio.run(main())
    assert left() == []


@pytest.mark.parametrize("loop", [leave_by_break, leave_by_islice, leave_by_list, leave_by_next])
def test_loop_that_python_has_optimized_still_ends_normally(url, left, loop):
    with connect(url) as connection, connection.create_session() as session:
        session.create_producer("Q").send_many(["a"] * 199)
        with session.create_consumer("Q") as consumer:
            for _ in range(200):
                loop(lambda: consumer)
    assert left() == ["a"]


def test_failed_message_returns_before_the_consumer_closes(url, left):
    with connect(url) as connection, connection.create_session().create_consumer("Q", prefetch=0) as consumer:
        with suppress(KeyError):
            raise_in_the_body(lambda: consumer)
        wait_until(lambda: left() == ["a", "b"])
        message = next(consumer)
        assert (message.text, message.delivery_count) == ("a", 2)
