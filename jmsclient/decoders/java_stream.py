"""Parses a Java serialization stream with javaobj, within limits on its size and depth."""

from __future__ import annotations

import io
import logging
from collections.abc import Callable, Collection, Iterator
from fnmatch import fnmatchcase
from functools import cache
from itertools import pairwise
from typing import Any, Final

from javaobj.constants import ClassDescFlags, TypeCode
from javaobj.v2.api import ObjectTransformer
from javaobj.v2.beans import JavaInstance
from javaobj.v2.core import JavaStreamParser

from jmsclient.decoders.java_values import MAX_VALUES, TOO_DEEP, JavaValues, ValueBudget, has_custom_format, unreadable
from jmsclient.errors import MessageFormatError
from jmsclient.message import Message
from jmsclient.message.limits import MessageLimitError
from jmsclient.message.typed_bodies import JAVA_STREAM_HEADER

MAX_STREAM_BYTES: Final = 4 << 20
_PARSER_STEPS_PER_VALUE = 6

if not (_parser_log := logging.getLogger("javaobj.parser")).level:
    _parser_log.setLevel(logging.INFO)  # its debug lines contain values from the body


def java_object(message: Message, *, skip: Collection[str] = ()) -> Any:
    """Read an `ObjectMessage` as plain Python data, without loading any Java class. Needs the extra `java-objects`.

    Lists come from arrays, ArrayList, LinkedList, Vector, Stack, ArrayDeque, CopyOnWriteArrayList, HashSet, LinkedHashSet, TreeSet
    and EnumSet. Dicts come from HashMap, LinkedHashMap, TreeMap, Hashtable, Properties, EnumMap and ConcurrentHashMap. `List.of`,
    `Set.of`, `Map.of`, `Arrays.asList`, and the empty, singleton, unmodifiable and synchronized forms of `Collections` work too.

    Args:
        message: An OBJECT message, or a BYTES message that holds one serialized object.
        skip: The full names of classes whose objects become None. `*` matches any text, as in "org.joda.*". You cannot skip
            a proxy, or a class whose `writeObject` omits its primitive fields.

    Returns:
        A `JavaBean` for a bean, a dict for a map, a list for another collection, or a single value.

    Raises:
        MessageFormatError: The object has an unsupported class or a cycle, is damaged, or exceeds a limit. A substitute named
            `SerializedForm` or `SerializationProxy` is refused too, and so is a map whose keys are equal in Python.
    """
    patterns = [skip] if isinstance(skip, str) else skip
    return _read(message, cache(lambda name: any(fnmatchcase(name, part) for part in patterns)) if skip else lambda _: False)


def readable_values(message: Message) -> Any:
    """Read a Java object for a key, with None for each unreadable value, which the trigger's decoder may have skipped."""
    return _read(message, lambda _: False, lenient=True)


def _read(message: Message, is_skipped: Callable[[str], bool], *, lenient: bool = False) -> Any:
    data = message.content.body()
    if not isinstance(data, bytes) or not data.startswith(JAVA_STREAM_HEADER):
        raise MessageFormatError(f"the body of this {message.kind.name} message is not a serialized Java object")
    if len(data) > MAX_STREAM_BYTES:
        raise MessageLimitError(f"the Java object has more than {MAX_STREAM_BYTES >> 20} MiB")
    budget = ValueBudget(MAX_VALUES * _PARSER_STEPS_PER_VALUE)
    stream = _LimitedStream(data, budget)
    transformer = _Transformer(budget)
    try:
        (root,) = JavaStreamParser(stream, [transformer]).run()
        return JavaValues(is_skipped, lenient=lenient).convert(root)
    except MessageFormatError:
        raise
    except RecursionError:
        raise MessageLimitError(TOO_DEEP) from None
    except UnicodeError:
        raise unreadable("java.lang.String", "is damaged, or has half a surrogate pair") from None
    except Exception:  # noqa: BLE001  # javaobj has no error class, and fails in many ways on a damaged stream
        if transformer.custom_class is not None:
            raise unreadable(transformer.custom_class, "writes its own format in a way that cannot be skipped") from None
        raise MessageFormatError(
            f"the Java object is damaged, or has an array that contains itself, near byte {stream.tell()}"
        ) from None


class _LimitedStream(io.BytesIO):
    """Counts the parser's reads, and refuses a short read, which javaobj would accept as a shorter string."""

    def __init__(self, data: bytes, budget: ValueBudget) -> None:
        super().__init__(data)
        self._budget = budget

    def read(self, size: int | None = -1, /) -> bytes:
        self._budget.spend(1)
        if len(data := super().read(size)) != size:
            raise EOFError
        return _HangulBytes(data) if 0xED in data else data


class _HangulBytes(bytes):
    """Lets javaobj read U+D000 to U+D7FF, whose first byte 0xED it mistakes for the start of a surrogate pair.

    javaobj iterates only over the bytes of text, and masks each of them. A ninth bit therefore changes only that one comparison.
    """

    def __iter__(self) -> Iterator[int]:
        return (0x1ED if byte == 0xED and following < 0xA0 else byte for byte, following in pairwise(self + b"\0"))


class _Transformer(ObjectTransformer):
    """Replaces javaobj's default conversions, so that every object keeps its raw fields."""

    def __init__(self, budget: ValueBudget) -> None:
        self._budget = budget
        self.custom_class: str | None = None
        """The latest class with a format of its own, which may be the reason if the parser fails."""

    def create_instance(self, description: Any) -> Any:
        """Return an instance if javaobj is to read a custom format without expecting fields, so that it can be skipped."""
        if description.name is None:
            raise unreadable("java.lang.reflect.Proxy")
        custom_class = None
        has_primitives = False
        while description is not None:
            self._budget.spend(1)
            if has_custom_format(description):
                custom_class = description.name
            if description.desc_flags & ClassDescFlags.SC_WRITE_METHOD:
                self._budget.spend(len(description.fields) // 32)
                has_primitives |= any(field.class_name is None for field in description.fields)
            description = description.super_class
        if custom_class and has_primitives:  # nothing in the stream shows whether these fields were written
            self.custom_class = custom_class
        return JavaInstance() if custom_class and not has_primitives else None  # type: ignore[no-untyped-call]

    def load_array(self, reader: Any, type_code: int, size: int) -> list[bytes] | None:
        """Read a byte array in one piece."""
        return [bytes(reader.file_descriptor.read(size))] if type_code == TypeCode.TYPE_BYTE else None
