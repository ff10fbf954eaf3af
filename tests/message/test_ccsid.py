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
