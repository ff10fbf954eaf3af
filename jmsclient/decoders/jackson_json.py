"""Reads the JSON that Jackson writes, whose names, numbers and dates only the target type can explain."""

from __future__ import annotations

import json
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from jmsclient.decoders.data_converter import DataConverter
from jmsclient.decoders.type_decoder import Decoder
from jmsclient.message import Message
from jmsclient.message.annotations import resolve_alias


def jackson(body_type: Any) -> Decoder:
    """Create a decoder for Jackson's JSON, with names in camelCase, exact decimals, and dates as numbers, arrays or text.

    Args:
        body_type: A dataclass or a model, or a list of these.

    Returns:
        A function for `decode=` or `by_type`.
    """
    convert = DataConverter(body_type).convert

    def decode(message: Message) -> Any:
        text: Any = message.body if isinstance(message.body, bytes) else message.text
        return convert(_adapt(json.loads(text, parse_float=Decimal), body_type), message)

    return decode


@cache
def _fields(model: Any) -> dict[str, tuple[str, Any]]:
    """Return each field's key and type, by that key and by its lower case without underscores."""
    if hasattr(model, "model_fields"):
        hints = {field.alias or name: field.annotation for name, field in model.model_fields.items()}
    else:
        renamed = dict(zip(getattr(model, "__struct_fields__", ()), getattr(model, "__struct_encode_fields__", ()), strict=True))
        hints = {renamed.get(name, name): hint for name, hint in get_type_hints(model).items()}
    return {key.replace("_", "").lower(): (key, hint) for key, hint in hints.items()} | {pair[0]: pair for pair in hints.items()}


def _adapt(value: Any, hint: Any) -> Any:
    hint = resolve_alias(hint)
    origin, members = get_origin(hint), [member for member in get_args(hint) if member not in (NoneType, ...)]
    if origin is Annotated or (origin in (Union, UnionType) and len(members) == 1):
        return _adapt(value, members[0])
    if origin in (Union, UnionType):
        return value
    if hint is datetime and type(value) in (int, Decimal):  # a Date is whole milliseconds, and an Instant seconds with a fraction
        return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=int(value * (1000 if type(value) is int else 10**6)))
    if isinstance(value, list) and hint in (date, datetime, time):
        has_nanoseconds = len(value) == (4 if hint is time else 7)
        with suppress(TypeError, ValueError):  # the converter then reports the field
            return hint(*value[:-1], value[-1] // 1000) if has_nanoseconds else hint(*value)
    if isinstance(value, list) and len(members) == 1:
        return [_adapt(item, members[0]) for item in value]
    if isinstance(value, dict):
        fields, item_hint = _fields(hint) if isinstance(hint, type) else {}, members[-1] if members else Any
        found = ((*(fields.get(name) or fields.get(name.lower(), (name, item_hint))), item) for name, item in value.items())
        return {key: _adapt(item, field_hint) for key, field_hint, item in found}
    return float(value) if hint is float and type(value) is Decimal else value
