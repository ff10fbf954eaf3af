"""The cost of decoding stays proportional to the encoded size."""

import struct
import sys

import pytest

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.primitives import NULL, described, encode_list, encode_map, long, read
from tests.support.amqp.sections import content


def array(count, elements):
    return struct.pack(">BII", 0xF0, len(elements) + 4, count) + elements


PAIRS = {
    "array": lambda item: array(2, item + item[1:]),
    "list": lambda item: encode_list([item, item]),
    "map": lambda item: encode_map([long(1), item, long(2), item]),
    "descriptor": lambda item: b"\x00" + item + item,
}


@pytest.mark.parametrize("pair", PAIRS.values(), ids=PAIRS)
@pytest.mark.parametrize("constructor", range(0x40, 0x46))
def test_zero_width_element_limit_applies_across_nested_arrays(pair, constructor):
    assert len(read(pair(array(2048, bytes([constructor]))))[0][1]) == 2048
    with pytest.raises(MessageFormatError, match="more than 4096 zero-width"):
        read(pair(array(2049, bytes([constructor]))))


def test_large_map_is_refused_only_if_keys_collide():
    def uuid_map(step):
        return encode_map([part for number in range(500) for part in (b"\x98" + (number * step).to_bytes(16, "big"), NULL)])

    assert len(read(uuid_map(1))[0]) == 500
    with pytest.raises(MessageFormatError, match="colliding keys"):
        read(uuid_map(sys.hash_info.modulus))


def test_zero_width_element_limit_applies_across_sequence_sections():
    section = described(0x76, array(2048, NULL))
    assert content(section * 2).body() == [None] * 4096
    with pytest.raises(MessageFormatError, match="more than 4096 zero-width"):
        content(section * 3).body()
