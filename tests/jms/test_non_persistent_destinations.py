"""If a read ahead destination is declared non-persistent, the broker may settle messages as it sends them (RA-1, RA-5, IF-25)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, Queue
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions, DefaultReadAhead
from jmsclient.testing.scripted.backend import ScriptedBackend
from jmsclient.testing.scripted.session import ScriptedSession
from jmsclient.transport.contract import ReceiverSpec
from jmsclient.transport.registry import parse_url
from tests.support.waiting import wait_until


@pytest.fixture
def specs(monkeypatch: pytest.MonkeyPatch) -> list[ReceiverSpec]:
    """Record the receiver specs that the scripted backend opens."""
    recorded: list[ReceiverSpec] = []
    original = ScriptedSession.open_receiver

    def open_receiver(self: ScriptedSession, spec: ReceiverSpec, *rest: Any) -> Any:
        recorded.append(spec)
        return original(self, spec, *rest)

    monkeypatch.setattr(ScriptedSession, "open_receiver", open_receiver)
    return recorded


CASES: dict[str, tuple[bool, dict[str, Any], AcknowledgeMode, DefaultReadAhead, dict[str, Any]]] = {
    "declared and asked for": (
        True, {"persistence": "non", "read_ahead_allowed": "yes"}, AcknowledgeMode.AUTO, DefaultReadAhead.NO, {},
    ),
    "declared, and the provider's default": (True, {"persistence": "non"}, AcknowledgeMode.DUPS_OK, DefaultReadAhead.YES, {}),
    "declared, and nobody asks": (False, {"persistence": "non"}, AcknowledgeMode.AUTO, DefaultReadAhead.NO, {}),
    "declared, and the destination says no": (
        False, {"persistence": "non", "read_ahead_allowed": "no"}, AcknowledgeMode.AUTO, DefaultReadAhead.YES, {},
    ),
    "the provider forbids": (
        False, {"persistence": "non", "read_ahead_allowed": "yes"}, AcknowledgeMode.AUTO, DefaultReadAhead.DISABLED, {},
    ),
    "not declared": (False, {"read_ahead_allowed": "yes"}, AcknowledgeMode.AUTO, DefaultReadAhead.NO, {}),
    "declared persistent": (
        False, {"persistence": "pers", "read_ahead_allowed": "yes"}, AcknowledgeMode.AUTO, DefaultReadAhead.NO, {},
    ),
    "the mode forbids": (
        False, {"persistence": "non", "read_ahead_allowed": "yes"}, AcknowledgeMode.CLIENT, DefaultReadAhead.NO, {},
    ),
    "a transaction forbids": (
        False, {"persistence": "non", "read_ahead_allowed": "yes"}, AcknowledgeMode.TRANSACTED, DefaultReadAhead.NO, {},
    ),
    "no window": (
        False, {"persistence": "non", "read_ahead_allowed": "yes"}, AcknowledgeMode.AUTO, DefaultReadAhead.NO, {"prefetch": 0},
    ),
}  # fmt: skip


@pytest.mark.rule("RA-5")
@pytest.mark.parametrize(("takes_all", "flags", "mode", "default", "consumer"), CASES.values(), ids=CASES)
def test_all_messages_are_taken_only_from_a_non_persistent_destination_with_read_ahead(
    specs: list[ReceiverSpec],
    takes_all: bool,
    flags: dict[str, Any],
    mode: AcknowledgeMode,
    default: DefaultReadAhead,
    consumer: dict[str, Any],
) -> None:
    options = ConnectionOptions(default_read_ahead=default)
    with (
        ScriptedBackend() as backend,
        connect_to(parse_url(backend.url), start=True, request_timeout=10.0, options=options) as connection,
    ):
        created = connection.create_session(mode).create_consumer(Queue("Q", **flags), **consumer)
        assert specs[-1].takes_all is takes_all
        assert created.read_ahead.status.name == "YES" or not takes_all
        assert not specs[-1].pre_settled, "what the caller asks for is another thing than what may be done"


@pytest.mark.rule("RA-16")
@pytest.mark.parametrize("kind", ["at_most_once", "declared"])
def test_presettled_persistent_messages_count_as_discarded_on_close(
    connection: Connection, put: Callable[..., list[str]], kind: str
) -> None:
    """The application's settings cause the loss, so the close report counts the messages as discarded, not as
    interrupted receives.
    """
    put("a", "b", "c")
    target = Queue("Q", persistence="non", read_ahead_allowed="yes") if kind == "declared" else Queue("Q")
    consumer = connection.create_session().create_consumer(target, at_most_once=True)
    message = consumer.receive(5.0)
    assert message is not None
    assert message.text == "a"
    wait_until(lambda: consumer.read_ahead.buffered_taken == 2)
    report = consumer.close()
    assert (report.delivered, report.released, report.discarded) == (0, 0, 2)
