"""A lazily built batch of text messages (`Texts`) equals the same messages built one by one."""

from __future__ import annotations

from typing import Any

import pytest

from jmsclient.destination import Queue
from jmsclient.jms.sending.outgoing import MessageIds, SendOptions, build_batch, build_contents
from jmsclient.message import Message, PlainContent, Texts

BODIES: list[Any] = ["a", "", "\u00e4\u20ac", "b" * 300, "\ud800"]
HEADERS = (
    *("kind", "size", "message_id", "destination", "persistent", "priority", "timestamp", "expiration", "delivery_time"),
    *("correlation_id", "reply_to", "type", "sequence"),
)


def build_both(bodies: list[Any], **options: Any) -> tuple[Any, list[PlainContent]]:
    """Build the messages both as a batch and one by one, with the same ids."""
    sending = SendOptions(Queue("q"), **options)
    first, second = MessageIds(), MessageIds()
    second.prefix = first.prefix
    return build_batch(list(bodies), sending, first, 5.0), build_contents(bodies, sending, second, 5.0)


def fields_of(content: PlainContent) -> list[Any]:
    return [content.body(), dict(content.properties()), *(content.header(name) for name in HEADERS)]


@pytest.mark.parametrize("options", [{}, {"persistent": False, "priority": 9}], ids=["usual", "set"])
def test_text_batch_equals_individually_built_messages(options: dict[str, Any]) -> None:
    batch, individual = build_both(BODIES, **options)
    assert isinstance(batch, Texts)
    assert [fields_of(content) for content in batch] == [fields_of(content) for content in individual]
    assert batch.ids == [content.message_id for content in individual]
    assert batch.size == sum(content.size for content in individual)


def test_text_batch_returns_same_objects_on_each_access() -> None:
    batch, _ = build_both(BODIES)
    assert batch.untouched
    seen = list(batch)
    assert not batch.untouched
    assert all(content is other for content, other in zip(seen, batch, strict=True))
    assert (batch[0] is seen[0], batch[-2:][1] is seen[-1], len(batch)) == (True, True, len(BODIES))


def test_take_returns_each_message_once_with_sequence_number() -> None:
    batch, individual = build_both(BODIES)
    batch.first = 7
    taken = [*batch.take(2), *batch.take(0), *batch.take(2), *batch.take(9)]
    assert [content.sequence for content in taken] == [7, 8, 9, 10, 11]
    assert [content.body() for content in taken] == [content.body() for content in individual]
    assert (batch.remaining, batch.take(1), batch.untouched) == (0, [], False)
    assert set(batch.bodies) == {""}


@pytest.mark.parametrize(
    ("bodies", "options"),
    [
        (["a", b"b"], {}),
        (["a", Message("b")], {}),
        ([type("Text", (str,), {})("a")], {}),
        (["a"], {"time_to_live": 5.0}),
        (["a"], {"delivery_delay": 5.0}),
        ([], {}),
    ],
    ids=["bytes", "message", "subclass", "expires", "delayed", "none"],
)
def test_batch_with_non_text_or_timed_messages_is_built_eagerly(bodies: list[Any], options: dict[str, Any]) -> None:
    batch, individual = build_both(bodies, **options)
    assert isinstance(batch, list)
    assert [fields_of(content) for content in batch] == [fields_of(content) for content in individual]
