"""Locates the sections of a received message in one pass, without decoding them (AMQP 1.0 section 3.2).

A message whose sections do not fill it exactly is refused before delivery. This runs per message, so it favours speed over
brevity.
"""

from __future__ import annotations

from struct import Struct
from struct import error as StructError  # noqa: N812
from typing import Final, NamedTuple

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.primitives import Symbol, read, skip, truncation_error

HEADER: Final = 0x70
ANNOTATIONS: Final = 0x72
PROPERTIES: Final = 0x73
APPLICATION: Final = 0x74
DATA: Final = 0x75
SEQUENCE: Final = 0x76
VALUE: Final = 0x77
FOOTER: Final = 0x78

_CODES_BY_NAME = {
    "amqp:header:list": HEADER,
    "amqp:delivery-annotations:map": 0x71,
    "amqp:message-annotations:map": ANNOTATIONS,
    "amqp:properties:list": PROPERTIES,
    "amqp:application-properties:map": APPLICATION,
    "amqp:data:binary": DATA,
    "amqp:amqp-sequence:list": SEQUENCE,
    "amqp:amqp-value:*": VALUE,
    "amqp:footer:map": FOOTER,
}


class ScanState(NamedTuple):
    """The state from which a scan resumes: the header and annotation offsets, the last section's code, and the next offset."""

    header: int
    annotations: int
    last_code: int
    offset: int


INITIAL_SCAN_STATE: Final = ScanState(0, 0, 0, 0)


class Sections(NamedTuple):
    """The offset of each section's value in a message, or 0 if the section is absent.

    `body_kind` is the descriptor code of the first body section, or 0. `size` is the number of bytes from `body` to the end of the
    last body section.
    """

    header: int
    annotations: int
    properties: int
    application: int
    body: int
    body_kind: int
    size: int


_unpack_section_start = Struct(">IB").unpack_from  # reads a section's descriptor and constructor, then a one-byte size
_unpack_u32 = Struct(">I").unpack_from
_PROPERTIES_LIST = 0x005373C0
_APPLICATION_MAP = 0x005374C1
# The first bytes of a short data section, and of an amqp-value section with a short string.
_SHORT_BODIES = (0x005375A0, 0x005377A1)
_LONG_BODIES = (0x005375B0, 0x005377B1)
_new_tuple = tuple.__new__  # Calling `tuple.__new__` is three times as fast as calling the NamedTuple constructor.


def scan_common(raw: bytes, start: ScanState) -> Sections | None:
    """Locate the sections of a message of the common form faster than `scan`. Return None for any other form.

    `start` must be the state after the annotations. In the common form, only short properties, short application properties and a
    single data or string body follow.
    """
    header, annotations, _, offset = start
    properties = application = 0
    try:
        marker, size = _unpack_section_start(raw, offset)
        if marker == _PROPERTIES_LIST:
            properties = offset + 3
            offset += 5 + size
            marker, size = _unpack_section_start(raw, offset)
        if marker == _APPLICATION_MAP:
            application = offset + 3
            offset += 5 + size
            marker, size = _unpack_section_start(raw, offset)
        if marker in _SHORT_BODIES:
            end = offset + 5 + size
        elif marker in _LONG_BODIES:
            end = offset + 8 + _unpack_u32(raw, offset + 4)[0]
        else:
            return None
    except StructError:
        return None
    if end != len(raw):
        return None
    return _new_tuple(Sections, (header, annotations, properties, application, offset + 3, marker >> 8 & 0xFF, end - offset - 3))


def scan(raw: bytes, start: ScanState = INITIAL_SCAN_STATE) -> Sections:
    """Locate the sections of a message. Raises MessageFormatError if the message is malformed.

    To skip a prefix that was scanned in an earlier message, pass the state after that prefix as `start`.
    """
    header, annotations, last_code, offset = start
    properties = application = body = kind = 0
    size = len(raw)
    end_of_body = 0
    try:
        while offset < size:
            if raw[offset] == 0 and raw[offset + 1] == 0x53:
                code = raw[offset + 2]
                offset += 3
            else:
                code, offset = _read_descriptor(raw, offset)
            subcategory = raw[offset] >> 4
            if subcategory in (0xA, 0xC):
                end = offset + 2 + raw[offset + 1]
            elif subcategory in (0xB, 0xD):
                end = offset + 5 + int.from_bytes(raw[offset + 1 : offset + 5], "big")
            else:
                end = skip(raw, offset)
            if end > size:
                raise truncation_error(offset)
            if not HEADER <= code <= FOOTER:
                raise MessageFormatError(f"byte {offset}: 0x{code:02x} is not a message section")
            if code <= last_code and not (code == last_code and code in (DATA, SEQUENCE)):
                raise MessageFormatError(f"byte {offset}: section 0x{code:02x} after section 0x{last_code:02x}")
            last_code = code
            if code >= DATA:
                if code == FOOTER:
                    pass
                elif kind == 0:
                    body, kind, end_of_body = offset, code, end
                elif kind == code:
                    end_of_body = end
                else:
                    raise MessageFormatError(f"byte {offset}: body sections of two kinds")
            elif code == PROPERTIES:
                properties = offset
            elif code == HEADER:
                header = offset
            elif code == APPLICATION:
                application = offset
            elif code == ANNOTATIONS:
                annotations = offset
            offset = end
    except IndexError as error:
        raise truncation_error(size) from error
    return _new_tuple(Sections, (header, annotations, properties, application, body, kind, end_of_body - body))


def body_start(raw: bytes) -> int:
    """Return the offset at which the body and footer sections start. The message must be one that `scan` accepts."""
    offset = 0
    while offset < len(raw):
        code, value = _read_descriptor(raw, offset)
        if code >= DATA:
            break
        offset = skip(raw, value)
    return offset


def _read_descriptor(raw: bytes, offset: int) -> tuple[int, int]:
    """Decode a section descriptor in any encoding, and return its numeric code and the offset after it."""
    if raw[offset] != 0:
        raise MessageFormatError(f"byte {offset}: expected the start of a section, found 0x{raw[offset]:02x}")
    descriptor, end = read(raw, offset + 1)
    code = _CODES_BY_NAME.get(descriptor) if isinstance(descriptor, Symbol) else descriptor
    if isinstance(code, bool) or not isinstance(code, int) or not HEADER <= code <= FOOTER:
        raise MessageFormatError(f"byte {offset}: {descriptor!r} is not a message section")
    return int(code), end
