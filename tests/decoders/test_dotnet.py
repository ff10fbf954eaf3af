"""A string in .NET's binary wrapper is named in the error, and read by `dotnet_string`."""

from xml.etree.ElementTree import Element

import pytest

from jmsclient import ConfigurationError, Message, MessageFormatError, Worker
from jmsclient.decoders import dotnet_string
from jmsclient.testing import Jms

ELEMENT = b"\x40\x06string\x08\x33http://schemas.microsoft.com/2003/10/Serialization/"
ORDER = '{"name": "Zoë"}'


def record(code, size, data):
    return bytes([code]) + len(data).to_bytes(size, "little") + data


@pytest.mark.parametrize(
    "records",
    [
        record(0x99, 1, ORDER.encode()),
        record(0x9A, 2, ORDER.encode()) + b"\x01",
        record(0xBB, 4, ORDER.encode("utf-16-le")),
        record(0x98, 1, ORDER[:5].encode()) + record(0x9D, 4, ORDER[5:].encode()),
    ],
)
def test_each_text_record_is_read(records):
    assert dotnet_string(dict)(Message(ELEMENT + records)) == {"name": "Zoë"}


def test_other_types_and_unwrapped_bodies():
    assert dotnet_string(Element)(Message(ELEMENT + record(0x99, 1, b"<job/>"))).tag == "job"
    assert dotnet_string()(Message(ELEMENT + b"\x01")) == ""
    assert dotnet_string(dict)(Message(ORDER)) == {"name": "Zoë"}
    with pytest.raises(ConfigurationError, match="expected a body type"):
        dotnet_string(object())


@pytest.mark.parametrize("records", [b"", b"\x99\x05{}", b"\x99\x02{}x", b"\x98\x02{}", b"\x99\x01\xff", b"\x82\x01"])
def test_damaged_wrapper_is_refused(records):
    with pytest.raises(MessageFormatError, match=r"\.NET string"):
        dotnet_string(dict)(Message(ELEMENT + records))


def test_error_names_the_wrapper_and_the_decoder_reads_it():
    orders, worker = [], Worker()

    def book(order: dict):
        orders.append(order)

    worker.trigger("plain")(book)
    worker.trigger("decoded", decode=dotnet_string(dict))(book)
    with Jms() as jms:
        jms.run(worker)
        for queue in ("plain", "decoded"):
            jms.send(queue, ELEMENT + record(0x99, 1, ORDER.encode()), content_type="application/json")
        [letter] = jms.dead_letters
    assert "decode=dotnet_string" in letter.properties["JMS_jmsclient_error_text"]
    assert orders == [{"name": "Zoë"}]
