"""Reads the JSON that Jackson writes, whose names, numbers and dates only the target type can explain."""

from __future__ import annotations

import re
from base64 import b64decode
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, Literal, get_args

from jmsclient.decoders.data_converter import DataConverter
from jmsclient.decoders.java_times import EPOCH
from jmsclient.decoders.java_unions import members_of
from jmsclient.decoders.type_decoder import Decoder
from jmsclient.errors import MessageFormatError
from jmsclient.message.annotations import class_of, is_from_library, sent_fields
from jmsclient.message.json_text import parse_json
from jmsclient.message.typed_bodies import convert_content

_fields = cache(sent_fields)
_PYDANTIC_TIMES = {word + cls.__name__.title(): cls for word in ("Aware", "Naive", "Past", "Future") for cls in (date, datetime)}
_DURATION = re.compile(r"(-?)P(?=.*\d)(?:(-?\d{1,19})D)?(?:T(?:(-?\d{1,19})H)?(?:(-?\d{1,19})M)?(?:(-?\d{1,19}(?:\.\d{1,9})?)S)?)?")
"""A `Duration`, or a `Period` of days. Java gives each part its own sign, as in PT-1H-30M."""
_NANOSECONDS = re.compile(r"(?<=\.\d{6})\d+")


def jackson(body_type: Any) -> Decoder:
    """Create a decoder for Jackson's JSON, with names in camelCase, exact decimals, and dates as numbers, arrays or text.

    A time array's fraction must be in nanoseconds, which is Jackson's default. In pydantic's `JsonValue`, a fraction becomes text.

    Args:
        body_type: A dataclass or a model, or a list of these.

    Returns:
        A function for `decode=` or `by_type`.
    """
    convert = DataConverter(body_type).convert_java
    return lambda message: convert(_adapt(convert_content(_parse, message.content), body_type))


def _parse(body: Any) -> Any:
    try:
        return parse_json(body, Decimal) if isinstance(body, str | bytes) else body
    except ValueError as error:
        raise MessageFormatError(f"the body is not JSON: {error}") from None


def _adapt(value: Any, hint: Any, alias: Any = None) -> Any:
    """Translate a JSON value for a type. The converter reports a value that does not fit."""
    if type(value) is hint:
        return value
    kinds = _kinds(hint) or [Any]
    if isinstance(value, dict):
        kind = kinds[0] if len(kinds) == 1 else max(kinds, key=lambda kind: _fit(value, kind))
        fields, alias = _aliased_fields(kind, alias)
        if fields:
            return {key: _adapt(item, fields.get(key, Any), alias) for key, item in _renamed(value, fields).items()}
        type_args = get_args(kind) or (Any,)
        key_type, item_type = type_args[0], type_args[-1]
        return _adapt_keys({key: _adapt(item, item_type, alias) for key, item in value.items()}, key_type)
    if isinstance(value, list) and (arguments := next(filter(None, map(get_args, kinds)), ())):
        is_fixed = len(arguments) == len(value) and ... not in arguments
        return [_adapt(item, arguments[index if is_fixed else 0], alias) for index, item in enumerate(value)]
    with suppress(TypeError, ValueError, ArithmeticError):
        if kinds == [bytes] and "EncodedBytes" not in repr(hint):  # pydantic decodes its Base64Bytes itself
            return b64decode(value, validate=True)
        return value if type(value) in kinds else _single_value(value, kinds)
    return value


def _aliased_fields(kind: Any, alias: Any) -> tuple[dict[str, Any], Any]:
    """Return a class's field types by name, and the alias generator for its values. `alias` is that of the enclosing model."""
    fields = {} if class_of(kind) is dict else _fields(kind)
    if hasattr(kind, "model_config"):
        alias = kind.model_config.get("alias_generator")
    elif callable(alias) and not hasattr(kind, "__pydantic_config__"):  # a dataclass inherits the aliases of its model
        fields = {alias(key): field for key, field in fields.items()}
    return fields, alias


def _adapt_keys(mapping: dict[str, Any], key_type: Any) -> dict[Any, Any]:
    has_time_keys = any(each in (datetime, time, timedelta) for each in _kinds(key_type))
    return {_adapt(key, key_type): item for key, item in mapping.items()} if has_time_keys else mapping


def _single_value(value: Any, kinds: list[Any]) -> Any:
    """Translate Jackson's forms of a float, a date, a time or a duration. Return any other value unchanged."""
    if float in kinds and (type(value) is Decimal or value in ("NaN", "Infinity", "-Infinity")):
        return float(value)
    kind: Any = next((kind for kind in (datetime, date, time, timedelta) if kind in kinds), None)
    if kind is None:
        return value
    if type(value) in (int, Decimal) and kind is not time:
        return _time_from_number(value, kind)
    if isinstance(value, str):
        return _time_from_text(value, kinds)
    if isinstance(value, list) and kind is not timedelta:
        return _time_from_array(value, date if len(value) == 3 and date in kinds else kind)
    return value


def _time_from_number(number: int | Decimal, kind: type) -> date | timedelta:
    """Read an integer as milliseconds, as for a Java `Date`, and a decimal as seconds, as for an `Instant`."""
    span = timedelta(microseconds=int(number * (1000 if type(number) is int else 10**6)))
    if kind is timedelta:
        return span
    if kind is date and not span % timedelta(days=1):
        return EPOCH.date() + span
    return EPOCH + span


def _time_from_text(text: str, kinds: list[Any]) -> timedelta | str:
    """Parse a duration. Leave any other text to the converter, but without nanoseconds."""
    if timedelta in kinds and (match := _DURATION.fullmatch(text)):
        minus, *parts = match.groups()
        seconds = sum(Decimal(part or 0) * unit for part, unit in zip(parts, (86400, 3600, 60, 1), strict=True))
        return timedelta(microseconds=int((-seconds if minus else seconds) * 10**6))
    return _NANOSECONDS.sub("", text)  # msgspec would round them, and the end of a day would become the next day


def _time_from_array(parts: list[Any], kind: type) -> Any:
    ends_with_nanoseconds = len(parts) == (4 if kind is time else 7)
    return kind(*parts[:-1], parts[-1] // 1000) if ends_with_nanoseconds else kind(*parts)


def _kinds(hint: Any) -> list[Any]:
    """Return the types that an annotation allows, without pydantic's wrappers."""
    return [
        _PYDANTIC_TIMES.get(getattr(kind, "__name__", ""), kind)
        for member in members_of(hint)
        for kind in (_kinds(_fields(member)["root"]) if is_from_library(member, "pydantic", "RootModel") else [member])
    ]


def _renamed(value: dict[str, Any], fields: dict[str, Any]) -> dict[str, Any]:
    missing = {key.replace("_", "").lower(): key for key in fields if key not in value}
    return {name if name in fields else missing.get(name.lower(), name): item for name, item in value.items()}


def _fit(value: dict[str, Any], kind: Any) -> tuple[bool, int, int]:
    """Rank a union's member by its tags, then by the names that it knows, and then by being a mapping."""
    value = _renamed(value, fields := _fields(kind))
    tags = {key: get_args(hint) for key, hint in fields.items() if class_of(hint) is Literal}
    if config := getattr(class_of(kind), "__struct_config__", None):
        tags[config.tag_field] = (config.tag,)
    return all(value[key] in tags[key] for key in tags if key in value), len(value.keys() & fields), len(get_args(kind))
