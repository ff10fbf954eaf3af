"""Placeholder ids never make different messages duplicates."""

from uuid import UUID

import pytest

from jmsclient.message.content import MessageKind, PlainContent
from jmsclient.trigger.state.work_item import history_id
from jmsclient_amqp.codec.content import as_message_id, as_property

PLACEHOLDERS = ["", " ", "\t\r\n", "\0\0", "\u00a0", "ID:", "ID: ", "ID:\ufffd", b"", bytes(16), bytes(24), UUID(int=0), None]


def identify(message_id, **properties):
    return history_id(PlainContent(kind=MessageKind.TEXT, body="", message_id=as_message_id(message_id), properties=properties))


@pytest.mark.parametrize("value", [*PLACEHOLDERS, b"  ", b"\0"], ids=ascii)
def test_placeholder_message_id_is_treated_as_missing(value):
    assert identify(value) is None


@pytest.mark.parametrize("value", [*PLACEHOLDERS, float("nan"), float("inf"), True], ids=ascii)
def test_placeholder_uuid_falls_back_to_message_id(value):
    assert identify("ID:1", uuid=as_property(value)) == ("ID:1", "JMSMessageID")


def test_similar_message_ids_stay_distinct():
    values = [0, "0", 1, "1", b"1", "31", " 1", "1\0", "ID:1", "ID:AMQP_ULONG:1", "ID:AMQP_NO_PREFIX:1", "a", "A"]
    values += [UUID(int=1), str(UUID(int=1)), UUID(int=1).bytes, "x" * 2000, "x" * 2001]
    assert len({identify(value) for value in values} - {None}) == len(values)
