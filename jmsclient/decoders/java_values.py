"""Converts parsed Java objects to plain Python data, following the "Serialized Form" page of the Java SE API."""

from __future__ import annotations

import re
import struct
from collections import Counter
from collections.abc import Callable
from datetime import timedelta, timezone
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from javaobj.constants import ClassDescFlags
from javaobj.v2.beans import BlockData, FieldType, JavaArray, JavaClass, JavaEnum, JavaInstance, JavaString

from jmsclient.decoders.java_times import EPOCH, TIME_CLASSES, in_zone, time_value
from jmsclient.errors import MessageFormatError, printable
from jmsclient.message.conversion import Float
from jmsclient.message.java_bean import JavaBean
from jmsclient.message.limits import MessageLimitError

MAX_VALUES: Final = 100_000
MAX_DEPTH: Final = 64
MAX_DIGITS: Final = 2_000
MAX_KEY_COLLISIONS: Final = 64
TOO_DEEP: Final = f"the Java object is nested more than {MAX_DEPTH} levels deep"
_CHARACTERS_PER_VALUE = 256
_NUMBER_LIMIT = 10**MAX_DIGITS

_JDK_PACKAGES = ("java.", "javax.", "jdk.", "sun.", "com.sun.")
_SUBSTITUTE_NAMES = ("SerializedForm", "SerializationProxy")
"""The customary names of classes that are written in place of another object, as Guava's collections are."""
_BOXES = {f"java.lang.{name}" for name in ("Boolean", "Byte", "Character", "Short", "Integer", "Long", "Float", "Double")}
_COLLECTION_VIEW = re.compile(r"Collections\$(Unmodifiable|Synchronized|Checked)[\w$]*(Collection|List|Set|Map)")
_IMMUTABLE_MAP_TAG = 3


def unreadable(class_name: str, problem: str = "is not supported") -> MessageFormatError:
    """Return the error for an object of this class."""
    return MessageFormatError(f"the Java object cannot be read: {printable(class_name, 200)} {problem}")


def skippable(class_name: str, problem: str = "is not supported") -> MessageFormatError:
    """Return the error for a class that the application can skip."""
    remedy = f"decode=functools.partial(java_object, skip=[{printable(class_name, 200)!r}])"
    return unreadable(class_name, f"{problem}; to read it as None, set {remedy}")


def has_custom_format(description: Any) -> bool:
    """Return whether a class outside the JDK writes its own data, which may look like its fields but mean something else."""
    if description.name.startswith(_JDK_PACKAGES):
        return False
    return bool(description.desc_flags != ClassDescFlags.SC_SERIALIZABLE or description.name.endswith(_SUBSTITUTE_NAMES))


class ValueBudget:
    """The work that one body may still cause."""

    def __init__(self, amount: int) -> None:
        self._left = amount

    def spend(self, amount: int) -> None:
        self._left -= amount
        if self._left < 0:
            raise MessageLimitError(f"the Java object has more than {MAX_VALUES:,} values")


class JavaValues:
    """Converts one object graph. An object with several references is converted, and counted, once for each."""

    def __init__(self, is_skipped: Callable[[str], bool], *, lenient: bool) -> None:
        self._is_skipped = is_skipped
        self._lenient = lenient
        self._budget = ValueBudget(MAX_VALUES)
        self._ancestors: set[int] = set()

    def convert(self, value: Any) -> Any:
        """Return a value as plain data. Raises MessageFormatError."""
        self._budget.spend(1)
        match value:
            case None | int() | float():
                return value
            case str() | bytes():
                self._budget.spend(len(value) // _CHARACTERS_PER_VALUE)
                return value
            case JavaString() | JavaEnum():
                self._budget.spend(len(text := str(value.value)) // _CHARACTERS_PER_VALUE)
                return text
            case JavaArray() | JavaInstance() if not value.is_exception:
                try:
                    return self._convert_nested(value)
                except MessageFormatError as error:
                    if self._lenient and not isinstance(error, MessageLimitError):
                        return None
                    raise
            case JavaClass():
                if self._lenient or self._is_skipped("java.lang.Class"):
                    return None
                raise skippable("java.lang.Class")
        raise MessageFormatError("the Java object is damaged, or its sender failed while writing it")

    def _convert_nested(self, value: Any) -> Any:
        name = value.classdesc.name
        if name == "java.time.Ser":
            name = f"java.time.{TIME_CLASSES[value.annotations[value.classdesc][0].data[0]]}"
        if self._is_skipped(name):
            return None
        if id(value) in self._ancestors:
            raise unreadable(name, "is part of a cycle")
        if len(self._ancestors) == MAX_DEPTH:
            raise MessageLimitError(TOO_DEEP)
        self._ancestors.add(id(value))
        try:
            if isinstance(value, JavaArray):
                if value.field_type == FieldType.FLOAT:
                    return list(map(_printed_float, self._list(value)))
                return self.convert(value[0]) if value.field_type == FieldType.BYTE else self._list(value)
            return self._jdk_object(name, value) if name.startswith(_JDK_PACKAGES) else self._bean(name, value)
        except MessageFormatError:
            raise
        except (ArithmeticError, LookupError, TypeError, ValueError, struct.error):
            raise unreadable(name, "is damaged, or beyond the range of its Python type") from None
        finally:
            self._ancestors.remove(id(value))

    def _bean(self, name: str, instance: Any) -> dict[str, Any]:
        self._budget.spend(len(instance.field_data) // 4)  # a long chain of base classes takes time even without fields
        for description in (*instance.field_data, *instance.annotations):
            if description.name.startswith(_JDK_PACKAGES):
                raise skippable(name, f"extends {printable(description.name, 200)}, so it is not a bean")
            if has_custom_format(description):
                raise skippable(name, "writes its own format")
        fields = _fields_of(instance)
        if len(fields) < sum(map(len, instance.field_data.values())):
            raise skippable(name, "has a field with the same name as a field of its base class")
        self._budget.spend(sum(map(len, fields)) // _CHARACTERS_PER_VALUE)
        bean = JavaBean({field: self.convert(value) for field, value in fields.items()})
        bean.java_class = name
        return bean

    def _jdk_object(self, name: str, instance: Any) -> Any:
        fields = _fields_of(instance)
        written = [part for parts in instance.annotations.values() for part in parts]
        block = b"".join(part.data for part in written if isinstance(part, BlockData))
        objects = [part for part in written if not isinstance(part, BlockData)]
        # A damaged object may have any number of parts that its class does not use.
        parts = len(instance.field_data) + sum(map(len, instance.field_data.values())) + len(written) + len(block)
        self._budget.spend(parts // 32)
        match name:
            case _ if name in _BOXES:
                return self.convert(fields["value"])
            case "java.math.BigInteger":
                magnitude = int.from_bytes(self.convert(fields["magnitude"]))
                if magnitude >= _NUMBER_LIMIT:
                    raise unreadable(name, f"has more than {MAX_DIGITS:,} digits")
                return {1: magnitude, -1: -magnitude}[fields["signum"]] if magnitude else 0
            case "java.math.BigDecimal":
                if abs(fields["scale"]) > MAX_DIGITS:
                    raise unreadable(name, f"has more than {MAX_DIGITS:,} digits")
                return Decimal(f"{self.convert(fields['intVal']):d}E{-fields['scale']}")
            case "java.util.UUID":
                return UUID(bytes=struct.pack(">qq", fields["mostSigBits"], fields["leastSigBits"]))
            case "java.util.Date" | "java.sql.Date" | "java.sql.Time" | "java.sql.Timestamp":
                moment = EPOCH + timedelta(milliseconds=struct.unpack(">q", block)[0])
                return moment.replace(microsecond=fields["nanos"] // 1000) if "nanos" in fields else moment
            case "java.util.GregorianCalendar" | "java.util.JapaneseImperialCalendar" | "sun.util.BuddhistCalendar":
                if not fields["isTimeSet"]:
                    raise skippable(name, "has no valid time")
                self._budget.spend(sum(1 + len(part) for part in fields["zone"].field_data.values()) // 32)
                zone = _fields_of(fields["zone"])
                moment = EPOCH + timedelta(milliseconds=fields["time"])
                return in_zone(
                    moment.astimezone(timezone(timedelta(milliseconds=zone.get("rawOffset", 0)))), self.convert(zone["ID"])
                )
            case "java.util.Currency":
                return self.convert(fields["currencyCode"])
            case "java.util.Locale":
                subtags = [self.convert(fields.get(part)) for part in ("script", "country", "variant", "extensions")]
                return "-".join([self.convert(fields["language"]) or "und", *filter(None, subtags)]).replace("_", "-")
            case _ if instance.classdesc.name == "java.time.Ser":
                return _time_value(name, block)
        return self._collection(name, fields, objects, size=int.from_bytes(block[-4:]))

    def _collection(self, name: str, fields: dict[str, Any], objects: list[Any], size: int) -> Any:
        """Convert a collection. Most of them write their size, and then their elements as `objects`."""
        match name.removeprefix("java.util."):
            case "ArrayList":
                return self._list(objects, fields["size"])
            case "LinkedList" | "ArrayDeque" | "HashSet" | "LinkedHashSet" | "concurrent.CopyOnWriteArrayList":
                return self._list(objects, size)
            case "TreeSet":
                return self._list(objects[1:], size)  # the comparator comes first
            case "Vector" | "Stack":
                return self._list(fields["elementData"][: fields["elementCount"]], fields["elementCount"])
            case "HashMap" | "LinkedHashMap" | "TreeMap" | "Hashtable" | "EnumMap":
                return self._map(name, objects, 2 * size)
            case "Properties":
                return (self.convert(fields["defaults"]) or {}) | self._map(name, objects, 2 * size)
            case "concurrent.ConcurrentHashMap":
                return self._map(name, objects[:-2])  # two nulls mark the end
            case "CollSer":  # List.of, Set.of and Map.of
                return self._map(name, objects, size) if fields["tag"] & 0xFF == _IMMUTABLE_MAP_TAG else self._list(objects, size)
            case "Arrays$ArrayList":
                return self._list(fields["a"])
            case "EnumSet$SerializationProxy":
                return self._list(fields["elements"])
            case "Collections$EmptyList" | "Collections$EmptySet":
                return []
            case "Collections$EmptyMap":
                return {}
            case "Collections$SingletonList" | "Collections$SingletonSet":
                return [self.convert(fields["element"])]
            case "Collections$SingletonMap":
                return self._map(name, [fields["k"], fields["v"]])
            case view if _COLLECTION_VIEW.fullmatch(view):
                return self.convert(fields["m" if view.endswith("Map") else "c"])
        raise skippable(name)

    def _list(self, elements: list[Any], size: int | None = None) -> list[Any]:
        if size not in (None, len(elements)):
            raise ValueError("the size differs from the number of elements")
        return [self.convert(element) for element in elements]

    def _map(self, name: str, keys_and_values: list[Any], size: int | None = None) -> dict[Any, Any]:
        items = self._list(keys_and_values, size)
        keys = items[::2]
        if any(isinstance(key, dict | list) for key in keys):
            raise unreadable(name, "has a bean or a collection as a key")
        if max(Counter(map(hash, keys)).values(), default=0) > MAX_KEY_COLLISIONS:
            raise unreadable(name, f"has more than {MAX_KEY_COLLISIONS} keys with the same hash")
        if len(result := dict(zip(keys, items[1::2], strict=True))) < len(keys):
            raise unreadable(name, "has keys that are equal in Python, such as an Integer and a Long")
        return result


def _fields_of(instance: Any) -> dict[str, Any]:
    return {
        field.name: _printed_float(value) if type(value) is float and field.type == FieldType.FLOAT else value
        for fields in instance.field_data.values()
        for field, value in fields.items()
    }


def _printed_float(value: float) -> float:
    """Return a Java float with the digits that Java prints, because widening 19.99f would give 19.989999771118164."""
    return float(str(Float(value)))


def _time_value(name: str, block: bytes) -> object:
    try:
        if (value := time_value(block)) is not None:
            return value
    except (OverflowError, ValueError):
        problem = "is too long for a timedelta" if name == "java.time.Duration" else "is not a date in the years 1 to 9999"
        raise skippable(name, problem) from None
    raise skippable(name)
