"""Converts Python values to and from JSON text.

It supports the types that a handler's parameter may have (`message/typed_bodies.py`), so a handler can receive what a
producer sends.
"""

from __future__ import annotations

import dataclasses
import json
import math
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, time
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from typing import Any, Final
from uuid import UUID

from jmsclient.errors import MessageFormatError
from jmsclient.message.limits import SIZE_ADVICE, MessageLimitError
from jmsclient.message.text_codec import BOM

JSON: Final = "application/json"
"""The content type that marks a text body as JSON."""
MAX_JSON_VALUES: Final = 10_000_000
MAX_JSON_CONTAINERS: Final = 3_000_000
"""The limit on objects and arrays in a body. Each takes up to 200 bytes of memory, although its text may be only two bytes."""
EQUAL_KEYS: Final = 'has keys that differ only in type, such as 1 and "1", which JSON cannot tell apart; use text keys'
_MASK: Final = "*" * 10
_CHUNK_SIZE: Final = 1 << 16
_SCALAR_TYPES: Final = frozenset((str, int, float, bool, type(None)))
_find_scalar_key: Final = re.compile(r'":(?<=[\del]":)(?:(?<=[-".\d]\d":)|(?<="true":)|(?<="false":)|(?<="null":))').search
"""Finds a key that may have been a number, a boolean or None. It looks behind each key's end, which is the fastest way."""
_decode_prefix: Final = json.JSONDecoder().raw_decode
_ARRAY_TYPES: Final = (list, tuple, set, frozenset)
_BYTES_TYPES: Final = (bytes, bytearray, memoryview)
_EXPECTED_TYPES_HINT: Final = (
    "expected a dict, list, dataclass, pydantic model, msgspec Struct, date, time, Decimal, UUID, Enum or plain value"
)


@lru_cache(maxsize=256)
def json_type(content_type: str) -> str | None:
    """Return the media type of `content_type` without parameters if it is a JSON type, and otherwise None."""
    name = content_type.partition(";")[0].strip().lower()
    return name if name == JSON or (name.endswith("+json") and name.isascii()) else None


def has_fields(value: object) -> bool:
    """Return whether a value is a dataclass instance, a pydantic model or a msgspec Struct. These are sent as JSON text."""
    return (dataclasses.is_dataclass(value) and not isinstance(value, type)) or _is_model(value) or _is_struct(value)


def to_json(value: object) -> str:
    """Serialize a value to JSON. Raises MessageFormatError, which names the unsupported field but does not show its value."""
    try:
        text = _encode_tree(value) if type(value) is not dict and _is_model(value) else _encode(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise MessageFormatError(_explain_failure(value) or f"the body cannot be written as JSON: {error}") from error
    if _MASK in text and _has_masked_secret(value):
        raise MessageFormatError("the body has a secret field, which pydantic would send as asterisks; give it a field_serializer")
    if loses_a_key(value, text):
        raise MessageFormatError(f"the body {EQUAL_KEYS}")
    return text


def loses_a_key(value: object, text: str) -> bool:
    """Return whether a value's JSON text has one name for two keys of a mapping, so that a reader would see only one of them."""
    return _find_scalar_key(text) is not None and _has_equal_keys(value)


def _has_equal_keys(value: object) -> bool:
    if isinstance(value, Mapping) and len(set(map(type, value))) > 1:
        names = {key if isinstance(key, str) else json.dumps(key, default=str) for key in value}
        if len(names) < len(value):
            return True
    parts = _parts_of(value)
    return not _SCALAR_TYPES.issuperset(map(type, parts)) and any(
        _has_equal_keys(part) for part in parts if type(part) not in _SCALAR_TYPES
    )


def from_json(text: str) -> Any:
    """Parse a JSON object or array. Return the text unchanged if it holds another JSON value. Raises MessageFormatError."""
    try:
        value = parse_json(text)
    except ValueError as error:
        raise MessageFormatError(f"the TEXT body is not valid JSON: {error}") from error
    return value if isinstance(value, dict | list) else text


def json_container(body: object) -> object:
    """Return a body as a dict or list, parsing text and bytes. Raises MessageFormatError if it is neither."""
    if isinstance(body, str | bytes):
        with suppress(ValueError):
            body = parse_json(body)
    if not isinstance(body, dict | list):
        raise MessageFormatError("the body is not a JSON object or array")
    return body


def parse_json(body: str | bytes, parse_float: Callable[[str], Any] | None = None) -> Any:
    """Parse a message's JSON. Raises MessageFormatError beyond the size limits, and ValueError if it is not readable as JSON."""
    if parse_float is None and type(body) is str and len(body) <= MAX_JSON_CONTAINERS:
        try:  # for a small body, the checks in `json.loads` cost more than the parsing
            value, end = _decode_prefix(body)
            if end == len(body) or not body[end:].strip(" \t\r\n"):
                return value
        except (ValueError, RecursionError):
            pass  # the text is invalid, or starts with white space or a byte order mark
    check_json_size(body)
    try:
        return json.loads(body.removeprefix(BOM) if isinstance(body, str) else body, parse_float=parse_float)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def check_json_size(body: str | bytes) -> None:
    """Raise MessageFormatError if parsing this JSON would create too many Python objects."""
    if len(body) <= MAX_JSON_CONTAINERS:
        return
    text = body if isinstance(body, str) else body.decode(json.detect_encoding(body), "ignore")
    # Count in the whole text first, which is fast but also counts brackets and commas inside strings.
    if _exceeded_limit([text]) and (excess := _exceeded_limit(_outside_strings(text))):
        raise MessageLimitError(f"the JSON body has more than {excess}; {SIZE_ADVICE}")


def _exceeded_limit(parts: Iterable[str]) -> str | None:
    """Return a description of the size limit that these parts of a JSON text exceed together, or None if they exceed none."""
    containers = commas = 0
    for part in parts:
        containers += part.count("{") + part.count("[")
        commas += part.count(",")
        if containers > MAX_JSON_CONTAINERS:
            return f"{MAX_JSON_CONTAINERS:,} objects and arrays"
        if commas >= MAX_JSON_VALUES:
            return f"{MAX_JSON_VALUES:,} values"
    return None


def _outside_strings(text: str) -> Iterator[str]:
    text = text.replace("\\\\", "").replace('\\"', "")
    in_string = 0
    for start in range(0, len(text), _CHUNK_SIZE):
        pieces = text[start : start + _CHUNK_SIZE].split('"')
        yield "".join(pieces[in_string::2])
        in_string = (in_string + len(pieces) - 1) % 2


# -- types that JSON lacks ---------------------------------------------------------------------------------------------


def _simplify(value: object) -> Any:
    """Convert a value that JSON does not support to a simpler value, whose elements may need converting in turn.

    Raises TypeError if there is no conversion for the value's type.
    """
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID) or (isinstance(value, Decimal) and value.is_finite()):
        return str(value)
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, set | frozenset):
        return list(value)
    if _is_struct(value):
        return sys.modules["msgspec"].to_builtins(value, builtin_types=(bytes, bytearray), enc_hook=_simplify)
    if _is_model(value):
        return _dump_model(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value) if field.init}
    raise TypeError(f"a value of type {type(value).__name__}")


def _dump_model(model: Any) -> Any:
    """Convert a pydantic model with its own JSON serialization.

    pydantic would write bytes as if they were text. So if any fields contain bytes, return only those fields. The encoder then
    fails, and the error names such a field.
    """
    values = model.model_dump(by_alias=True)
    if not _has_bytes(values):
        return model.model_dump(mode="json", by_alias=True)
    if isinstance(values, dict):  # a RootModel or a model with its own serializer may give any value
        return {name: value for name, value in values.items() if _has_bytes(value)}
    return values


def _has_bytes(value: object) -> bool:
    return _any_has_bytes((value,))


def _any_has_bytes(values: Iterable[object]) -> bool:
    """Search values at any depth. A call per value, or per innermost container, would take longer than writing the JSON."""
    parts: Collection[object]
    for value in values:
        if type(value) in _SCALAR_TYPES:
            continue
        if isinstance(value, dict):
            parts = value.values()
        elif isinstance(value, _ARRAY_TYPES):
            parts = value
        elif isinstance(value, _BYTES_TYPES):
            return True
        else:
            continue
        for part in parts:
            if type(part) not in _SCALAR_TYPES:
                if _any_has_bytes(parts):
                    return True
                break
    return False


def _has_masked_secret(value: object) -> bool:
    """Return whether pydantic writes a `SecretStr` or the like as asterisks. A field may also be excluded, or have a serializer."""
    models = filter(_is_model, values_in(value, enters_models=False))
    return any(_is_masked(model.model_dump(), model.model_dump(mode="json")) for model in models)


def _is_masked(dumped: object, written: object) -> bool:
    """Return whether a model's Python dump has a secret where its JSON dump has asterisks."""
    if isinstance(dumped, dict) and isinstance(written, dict):
        return any(map(_is_masked, dumped.values(), written.values()))
    if isinstance(dumped, Iterable) and isinstance(written, list):
        return any(map(_is_masked, dumped, written))
    return written == _MASK and hasattr(dumped, "get_secret_value")


def values_in(value: Any, *, enters_models: bool = True) -> Iterator[Any]:
    """Yield a value and, at any depth, its elements and the values of its fields."""
    yield value
    if enters_models or not _is_model(value):
        for part in _parts_of(value):
            yield from values_in(part, enters_models=enters_models)


def _parts_of(value: Any) -> Collection[Any]:
    """Return a value's elements, or the values of its fields."""
    if isinstance(value, list | tuple | set | frozenset):
        return value
    if isinstance(value, Mapping):
        return value.values()
    if _is_model(value):
        return [part for _, part in value]
    if _is_struct(value):
        return list(sys.modules["msgspec"].structs.astuple(value))
    return list(_simplify(value).values()) if has_fields(value) else ()


def _is_struct(value: object) -> bool:
    msgspec = sys.modules.get("msgspec")  # a Struct can exist only if msgspec is already imported
    return msgspec is not None and isinstance(value, msgspec.Struct)


def _is_model(value: object) -> bool:
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and isinstance(value, pydantic.BaseModel)


_encoder: Final = partial(json.JSONEncoder, ensure_ascii=False, separators=(",", ":"), allow_nan=False, default=_simplify)
_encode: Final = _encoder().encode
_encode_tree: Final = _encoder(check_circular=False).encode
"""The faster encoder for a model, in which pydantic has already looked for cycles."""


# -- finding the unsupported field after the encoder has failed ---------------------------------------------------------


def _explain_failure(value: object) -> str | None:
    try:
        return _find_unsupported(value, "")
    except RecursionError:
        return "the body contains itself, or is nested too deeply for JSON"


def _find_unsupported(value: object, path: str) -> str | None:
    """Describe the first value that JSON cannot represent, or return None. `path` is the position of `value` in the body."""
    label = f"field {path!r}" if path else "the body"
    if isinstance(value, _BYTES_TYPES):
        return f"{label} is bytes, which JSON cannot represent: encode them as text (base64), or send a MAP or STREAM (kind=)"
    if isinstance(value, float | Decimal) and not math.isfinite(value):
        return f"{label} is NaN or infinite, which JSON cannot represent"
    if isinstance(value, str | int | float | None):
        return None
    if isinstance(value, dict):
        key = next((key for key in value if not isinstance(key, str | int | float | None)), "")
        if not isinstance(key, str):
            return f"{label} has a key of type {type(key).__name__}; expected string keys"
        children = [(f"{path}.{name}" if path else str(name), child) for name, child in value.items()]
    elif isinstance(value, list | tuple):
        children = [(f"{path}[{index}]", child) for index, child in enumerate(value)]
    else:
        try:
            return _find_unsupported(_simplify(value), path)
        except TypeError as error:
            return f"{label} holds {error}; {_EXPECTED_TYPES_HINT}"
    return next((problem for child_path, child in children if (problem := _find_unsupported(child, child_path)) is not None), None)
