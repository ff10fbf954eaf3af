"""Bytes from IBM MQ that are read as text without Java, as those of a saved message are."""

from dataclasses import dataclass

import pytest

from jmsclient import Message, MessageFormatError


@dataclass
class Customer:
    name: str


@pytest.mark.parametrize(("charset", "codec"), [("IBM037", "cp037"), ("IBM01140", "cp1140"), (819, "latin-1"), (500, "utf-8")])
def test_json_is_read_by_its_ccsid_unless_it_is_utf8(charset, codec):
    message = Message('{"name": "Zoë"}'.encode(codec), properties={"JMS_IBM_Character_Set": charset})
    assert message.get_body(Customer) == Customer("Zoë")


@pytest.mark.parametrize(("charset", "mq_format"), [("UTF-8", ""), ("unknown", ""), ("IBM500", "MQCICS  ")])
def test_other_bytes_are_not_text(charset, mq_format):
    with pytest.raises(MessageFormatError):
        Message(
            '{"name": "Ada"}'.encode("cp500"), properties={"JMS_IBM_Character_Set": charset, "JMS_IBM_Format": mq_format}
        ).get_body(Customer)


@pytest.mark.parametrize(
    ("charset", "codec", "text"),
    [
        ("IBM500", "cp500", "Yes     "),
        (37, "cp037", "        "),
        ("UTF-16BE", "utf-16-be", "Order 17"),
        ("UTF-16", "utf-16", "Order 17"),
        ("UTF-16", "utf-16-be", "Order 17"),
        ("ISO-8859-1", "latin-1", "Zoë"),
        ("ISO-8859-1", "utf-8", "Zoë"),
        ("unknown", "utf-8", "Zoë"),
        ("UTF-8", "utf-8", "Zoë"),
    ],
)
def test_text_is_read_by_its_ccsid_first_unless_that_extends_ascii(charset, codec, text):
    assert Message(text.encode(codec), properties={"JMS_IBM_Character_Set": charset}).get_body(str) == text


def test_bytes_that_are_no_text_are_refused_as_str():
    with pytest.raises(MessageFormatError, match="not utf-8"):
        Message(b"\xff\x00\xfe").get_body(str)


def test_invalid_ebcdic_json_is_reported_by_its_field():
    with pytest.raises(MessageFormatError, match="'name' of Customer"):
        Message("{}".encode("cp500"), properties={"JMS_IBM_Character_Set": 500}).get_body(Customer)
