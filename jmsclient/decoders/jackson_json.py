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
        fields = {} if class_of(kind) is dict else _fields(kind)
        if hasattr(kind, "model_config"):
            alias = kind.model_config.get("alias_generator")
        elif callable(alias) and not hasattr(kind, "__pydantic_config__"):  # a dataclass inherits the aliases of its model
            fields = {alias(key): field for key, field in fields.items()}
        other = Any if fields else (Any, *get_args(kind))[-1]
        adapted = {key: _adapt(item, fields.get(key, other), alias) for key, item in _renamed(value, fields).items()}
        key_type = Any if fields else (*get_args(kind), Any)[0]
        has_time_keys = not fields and any(each in (datetime, time, timedelta) for each in _kinds(key_type))
        return {_adapt(key, key_type): item for key, item in adapted.items()} if has_time_keys else adapted
    if isinstance(value, list) and (arguments := next(filter(None, map(get_args, kinds)), ())):
        is_fixed = len(arguments) == len(value) and ... not in arguments
        return [_adapt(item, arguments[index if is_fixed else 0], alias) for index, item in enumerate(value)]
    with suppress(TypeError, ValueError, ArithmeticError):
        if kinds == [bytes] and "EncodedBytes" not in repr(hint):  # pydantic decodes its Base64Bytes itself
            return b64decode(value, validate=True)
        return value if type(value) in kinds else _single_value(value, kinds)
    return value


def _single_value(value: Any, kinds: list[Any]) -> Any:
    if float in kinds and (type(value) is Decimal or value in ("NaN", "Infinity", "-Infinity")):
        return float(value)
    kind: Any = next((kind for kind in (datetime, date, time, timedelta) if kind in kinds), None)
    if kind in (datetime, date, timedelta) and type(value) in (int, Decimal):
        span = timedelta(microseconds=int(value * (1000 if type(value) is int else 10**6)))  # a Date, or else an Instant
        return span if kind is timedelta else EPOCH.date() + span if kind is date and not span % timedelta(1) else EPOCH + span
    if timedelta in kinds and isinstance(value, str) and (match := _DURATION.fullmatch(value)):
        seconds = sum(Decimal(part or 0) * unit for part, unit in zip(match.groups()[1:], (86400, 3600, 60, 1), strict=True))
        return timedelta(microseconds=int((-seconds if match[1] else seconds) * 10**6))
    if kind is not None and isinstance(value, str):
        return _NANOSECONDS.sub("", value)  # msgspec would round them, and the end of a day would become the next day
    if kind in (datetime, date, time) and isinstance(value, list):
        kind = date if len(value) == 3 and date in kinds else kind
        return kind(*value[:-1], value[-1] // 1000) if len(value) == (4 if kind is time else 7) else kind(*value)
    return value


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
