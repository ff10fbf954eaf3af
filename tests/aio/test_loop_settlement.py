"""A close acknowledges the current message of an `async for` loop only if its work has finished (IF-39, IF-42)."""

from __future__ import annotations

from contextlib import suppress

import pytest

from jmsclient import aio
from tests.support.aio import remaining_messages

pytestmark = pytest.mark.rule("IF-42")


@pytest.mark.parametrize("closed", ["consumer", "session"])
@pytest.mark.parametrize(
    ("ending", "expected"), [("raise", ["a", "b"]), ("exit", ["a", "b"]), ("break", ["b"]), ("acknowledge and raise", ["b"])]
)
async def test_close_in_finally_settles_by_outcome_of_loop(
    connection: aio.Connection, producer: aio.MessageProducer, queue: str, closed: str, ending: str, expected: list[str]
) -> None:
    await producer.send_many(["a", "b"])
    session = await connection.create_session()
    consumer = await session.create_consumer(queue)
    try:
        raise OSError  # an exception that is older than the loop is not its failure
    except OSError:
        with suppress(KeyError, SystemExit):
            try:
                async for message in consumer:
                    if ending == "break":
                        break
                    if ending == "acknowledge and raise":
                        await message.acknowledge()
                    raise (SystemExit(0) if ending == "exit" else KeyError()) from None
            finally:
                await (consumer if closed == "consumer" else session).close()
    await session.close()
    assert sorted(text for text, _ in await remaining_messages(connection, queue, len(expected))) == expected
