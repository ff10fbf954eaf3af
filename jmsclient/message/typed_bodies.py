"""Converts a message body to the annotated type of a handler's parameter, or to the type passed to `Message.get_body`.

The conversion is planned once per type, which rejects unresolvable type hints when a trigger is declared. A mismatch raises
MessageFormatError with the field's name but never its value, to keep bodies out of logs.
"""

from __future__ import annotations

import dataclasses
import math
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import partial, reduce
from operator import or_
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, NotRequired, Required, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from jmsclient.errors import ConfigurationError, MessageFormatError
from jmsclient.message.content import Content, MessageKind
from jmsclient.message.json_text import check_json_size, parse_json, to_json
from jmsclient.message.text_codec import BOM, as_bytes, decode_text

Convert = Callable[[Any], Any]

TEXT_PARSERS: dict[Any, Callable[[str], Any]] = {
    date: date.fromisoformat,
    datetime: datetime.fromisoformat,
    time: time.fromisoformat,
    Decimal: Decimal,
    UUID: UUID,
}
"""The parsers of the types that JSON and MAP messages can only carry as text."""


COLLECTION_TYPES = (tuple, set, frozenset)


class _ValidationError(Exception):
    """A value does not match its annotation.

    Attributes:
        text: The description of the mismatch.
        path: The field names and indexes that lead to the value. Each enclosing converter prepends its own step.
        nested: Whether the value has the right type and only its content is invalid.
    """

    def __init__(self, text: str, *, nested: bool = False) -> None:
        super().__init__(text)
        self.text = text
        self.nested = nested
        self.path: list[str | int] = []


def converter(hint: Any) -> Convert | None:
    """Return a function that converts a body to the annotated type, or None if the type is not supported.

    Raises:
        ConfigurationError: The annotations of a dataclass or TypedDict cannot be resolved.
    """
    hint = _resolve_alias(hint)
    if hint in (str, bytes, dict):
        return lambda body: _to_builtin(body, hint)
    if get_origin(hint) is dict or _is_typed_dict(hint) or (dataclasses.is_dataclass(hint) and isinstance(hint, type)):
        return _body_converter(hint)
    is_union = get_origin(hint) in (Union, UnionType)
    if all(_is_subclass(member, "pydantic", "BaseModel") for member in (get_args(hint) if is_union else (hint,))):
        pydantic = sys.modules["pydantic"]
        if is_union:
            adapter = pydantic.TypeAdapter(hint)
            return _library_converter(
                adapter.validate_python, adapter.validate_json, pydantic.ValidationError, _describe_without_values
            )
        return _library_converter(hint.model_validate, hint.model_validate_json, pydantic.ValidationError, _describe_without_values)
    if _is_subclass(hint, "msgspec", "Struct"):
        msgspec = sys.modules["msgspec"]
        return _library_converter(
            partial(msgspec.convert, type=hint), partial(msgspec.json.decode, type=hint), msgspec.DecodeError, str
        )
    return _union_converter(get_args(hint)) if is_union else None


def _resolve_alias(hint: Any) -> Any:
    """Return the type behind a `type` statement or `Annotated`."""
    hint = getattr(hint, "__value__", hint)
    return get_args(hint)[0] if get_origin(hint) is Annotated else hint


def _is_typed_dict(hint: Any) -> bool:
    """Return whether `hint` is a TypedDict. Unlike `typing.is_typeddict`, this also recognizes those of `typing_extensions`."""
    return isinstance(hint, type) and issubclass(hint, dict) and hasattr(hint, "__required_keys__")


def _is_subclass(hint: Any, library: str, base: str) -> bool:
    module = sys.modules.get(library)  # a subclass can exist only if the library was imported
    return module is not None and isinstance(hint, type) and issubclass(hint, getattr(module, base))


def _union_converter(members: tuple[Any, ...]) -> Convert | None:
    """Return a converter that tries the union's members in order. An invalid body is an error even if the union includes None."""
    if NoneType in members:
        convert_others = converter(reduce(or_, [member for member in members if member is not NoneType]))
        return None if convert_others is None else lambda body: None if body in (None, "null", b"null") else convert_others(body)
    options = [(getattr(member, "__name__", str(member)), convert) for member in members if (convert := converter(member))]

    def convert_body(body: Any) -> Any:
        problems = []
        for name, convert in options:
            try:
                return convert(body)
            except MessageFormatError as error:
                problems.append(f"{name} ({error})")
        raise MessageFormatError(f"the body matches none of {', '.join(problems)}")

    return convert_body if len(options) == len(members) else None


def convert_content(convert: Convert, content: Content) -> Any:
    """Apply `convert` to a message's body.

    If the raw body of a BYTES message cannot be converted, decompress it, decode it as text and try again.
    """
    body = content.body()
    try:
        return convert(body)
    except MessageFormatError:
        if not isinstance(body, bytes) or content.kind is not MessageKind.BYTES:
            raise
    wire = content.wire_details()
    content_type = (wire and wire.content_type) or content.header("content_type")
    return convert(decode_text(body, content_type, wire.content_encoding if wire else None))


def _to_builtin(body: Any, target: type, parse_float: Convert | None = None) -> Any:
    """Convert a body to str, bytes or dict. Text that contains a JSON object also converts to a dict."""
    if isinstance(body, target):
        return body
    if target is bytes and isinstance(body, str):
        return as_bytes(body)
    if isinstance(body, str | bytes) and target is dict:
        try:
            value = parse_json(body, parse_float)
        except ValueError as error:
            raise MessageFormatError(f"the body is not a JSON object: {error}") from error
        if isinstance(value, dict):
            return value
        raise MessageFormatError(f"the body is a JSON {'null' if value is None else type(value).__name__}; expected an object")
    raise MessageFormatError(f"the body is {_with_article(_type_name(type(body)))}; expected {target.__name__}")


def _library_converter(
    from_values: Convert, from_json: Convert, error_type: type[Exception], describe: Callable[[Any], str]
) -> Convert:
    """Return a converter that validates with pydantic or msgspec.

    The converter first tries the mode that suits the body (JSON or Python values), and then the other mode. A strict model reads
    dates only from JSON, while some fields accept only Python values.
    """

    def convert_body(body: Any) -> Any:
        is_json = isinstance(body, str | bytes)
        try:
            if is_json:
                check_json_size(body)
                return from_json(body.removeprefix(BOM) if isinstance(body, str) else body)
            return from_values(_to_builtin(body, dict))
        except error_type as error:
            problem = describe(error)  # keep only the description, because the error itself may contain values from the body
        except (UnicodeError, RecursionError):
            problem = "it has invalid characters or is nested too deeply"
        values = _to_builtin(body, dict)
        with suppress(error_type, MessageFormatError, UnicodeError, RecursionError):
            return from_values(values) if is_json else from_json(to_json(values))
        raise MessageFormatError(f"the body is invalid: {problem}")

    return convert_body


def _describe_without_values(error: Any) -> str:
    """Format a pydantic validation error without the input values, which must stay out of logs."""
    problems = error.errors(include_url=False, include_context=False, include_input=False)
    return "; ".join(f"field {'.'.join(map(str, problem['loc']))!r}: {problem['msg']}" for problem in problems)


# -- dataclasses and their fields ---------------------------------------------------------------------------------------


class _JsonNumber(float):
    """A float that keeps its original JSON text, so that a Decimal field loses no precision."""

    def __init__(self, digits: str) -> None:
        self.digits = digits


def _with_plain_floats(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_plain_floats(element) for key, element in value.items()}
    if isinstance(value, list):
        return [_with_plain_floats(element) for element in value]
    return float(value) if isinstance(value, _JsonNumber) else value


def _body_converter(hint: Any) -> Convert:
    """Return a converter for a whole body, whose errors name the invalid field."""
    cache: dict[Any, Convert] = {}
    convert = _value_converter(hint, cache)
    parse_float = _JsonNumber if Decimal in cache else None
    type_suffix = f" of {hint.__name__}" if isinstance(hint, type) and get_origin(hint) is None else ""

    def convert_body(body: Any) -> Any:
        try:
            return convert(_to_builtin(body, dict, parse_float))
        except _ValidationError as error:
            location = f"field {_format_path(error.path)!r}{type_suffix}" if error.path else "the body"
            raise MessageFormatError(f"{location} {error.text}") from error.__cause__

    return convert_body


def _format_path(path: list[str | int]) -> str:
    """Format a field path, as in `lines[2].price`."""
    return "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path).removeprefix(".")


def _value_converter(hint: Any, cache: dict[Any, Convert]) -> Convert:
    """Return a converter to the annotated type. `cache` holds the converters created so far, which allows recursive types."""
    origin, type_args = get_origin(hint), get_args(hint)
    if dataclasses.is_dataclass(hint) and isinstance(hint, type):
        return cache.get(hint) or _dataclass_converter(hint, cache)
    if origin in (Union, UnionType):
        return _alternatives_converter([_value_converter(member, cache) for member in type_args], hint)
    if _is_typed_dict(hint):
        return cache.get(hint) or _typed_dict_converter(hint, cache)
    if (origin or hint) in COLLECTION_TYPES:
        return _collection_converter(origin or hint, type_args, cache)
    if origin is list:
        convert_item = _value_converter(type_args[0] if type_args else Any, cache)
        return _container_converter(list, enumerate, lambda pairs: [value for _, value in pairs], convert_item)
    if origin is dict:
        return _container_converter(dict, dict.items, dict, _value_converter(type_args[1] if type_args else Any, cache))
    if origin is Literal:
        return _literal_converter(type_args)
    if isinstance(hint, type) and issubclass(hint, Enum):
        return _enum_converter(hint)
    if isinstance(hint, type) and hint in TEXT_PARSERS:
        return cache.setdefault(hint, _text_converter(hint, TEXT_PARSERS[hint]))
    if hint is Any or not isinstance(hint, type):
        hint = object  # unsupported annotations accept any value
    check = _instance_converter(hint)
    if hint in (str, int, bool):
        return check
    return lambda value: check(_with_plain_floats(value) if Decimal in cache else value)


def _field_types(target: Any, *, include_extras: bool = False) -> dict[str, Any]:
    try:
        return get_type_hints(target, include_extras=include_extras)
    except (NameError, TypeError) as error:
        raise ConfigurationError(f"{target.__name__}: its annotations cannot be resolved: {error}") from error


def _dataclass_converter(target: Any, cache: dict[Any, Convert]) -> Convert:
    hints = _field_types(target)
    init_fields = [field for field in dataclasses.fields(target) if field.init]
    required = [
        field.name for field in init_fields if field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
    ]
    converters: dict[str, Convert] = {}

    def convert(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _type_mismatch(value, target.__name__)
        values = {}
        for name, element in value.items():
            convert_field = converters.get(name)
            if convert_field is None:
                raise _prepend_path(name, _ValidationError(f"is not defined in {target.__name__}"))
            values[name] = _convert_element(name, convert_field, element)
        for name in required:
            if name not in values:
                raise _prepend_path(name, _ValidationError("is missing"))
        try:
            return target(**values)
        except (TypeError, ValueError) as error:
            raise _ValidationError(f"is not a valid {target.__name__}: {error}", nested=True) from error

    cache[target] = convert
    converters.update((field.name, _value_converter(hints[field.name], cache)) for field in init_fields)
    return convert


def _typed_dict_converter(target: Any, cache: dict[Any, Convert]) -> Convert:
    """Return a converter for a TypedDict. The converter rejects missing and unknown keys."""
    converters: dict[str, Convert] = {}
    qualifiers = {name: get_origin(hint) for name, hint in _field_types(target, include_extras=True).items()}
    required = {
        name
        for name in qualifiers
        if qualifiers[name] is Required or (name in target.__required_keys__ and qualifiers[name] is not NotRequired)
    }

    def convert(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _type_mismatch(value, target.__name__)
        for name in sorted(required - value.keys()):
            raise _prepend_path(name, _ValidationError("is missing"))
        for name in value:
            if name not in converters:
                raise _prepend_path(name, _ValidationError(f"is not defined in {target.__name__}"))
        return {name: _convert_element(name, converters[name], element) for name, element in value.items()}

    cache[target] = convert
    converters.update((name, _value_converter(hint, cache)) for name, hint in _field_types(target).items())
    return convert


def _collection_converter(kind: Any, type_args: tuple[Any, ...], cache: dict[Any, Convert]) -> Convert:
    """Return a converter from a list to a tuple or set, because JSON and MAP messages only have lists."""
    is_fixed_length = kind is tuple and type_args != () and type_args[-1] is not Ellipsis
    converters = [_value_converter(element, cache) for element in type_args if element is not Ellipsis] or [
        _value_converter(Any, cache)
    ]

    def convert(value: Any) -> Any:
        if not isinstance(value, list | tuple):
            raise _type_mismatch(value, "list")
        if is_fixed_length and len(value) != len(converters):
            raise _ValidationError(f"is a list of {len(value)} items, expected {len(converters)}")
        converted = [
            _convert_element(index, converters[index if is_fixed_length else 0], element) for index, element in enumerate(value)
        ]
        try:
            return kind(converted)
        except TypeError:
            raise _ValidationError(f"contains an item that a {kind.__name__} cannot hold") from None

    return convert


def _convert_element(step: str | int, convert: Convert, value: Any) -> Any:
    try:
        return convert(value)
    except _ValidationError as error:
        raise _prepend_path(step, error) from error.__cause__


def _container_converter(kind: type, pairs: Callable[[Any], Any], build: Convert, convert_element: Convert) -> Convert:
    """Return a converter that converts each value of a list or dictionary."""

    def convert(value: Any) -> Any:
        if not isinstance(value, kind):
            raise _type_mismatch(value, kind.__name__)
        converted = []
        for step, element in pairs(value):
            converted.append((step, _convert_element(step, convert_element, element)))
        return build(converted)

    return convert


def _instance_converter(target: type) -> Convert:
    def convert(value: Any) -> Any:
        if isinstance(value, target) and not (isinstance(value, bool) and target is int):
            return value
        if target is float and isinstance(value, int) and not isinstance(value, bool):
            return float(value)
        raise _type_mismatch(value, target.__name__)

    return convert


def _text_converter(target: type, parse: Callable[[str], Any]) -> Convert:
    def convert(value: Any) -> Any:
        if isinstance(value, target):
            return value
        if target is Decimal and isinstance(value, int) and not isinstance(value, bool):
            return Decimal(value)
        if target is Decimal and isinstance(value, float) and math.isfinite(value):
            value = value.digits if isinstance(value, _JsonNumber) else repr(value)
        if not isinstance(value, str):
            raise _type_mismatch(value, f"{target.__name__} as text")
        try:
            return parse(value)
        except (ValueError, ArithmeticError):
            raise _ValidationError(f"is not a valid {target.__name__}") from None  # the original error would reveal the value

    return convert


def _alternatives_converter(options: list[Convert], hint: Any) -> Convert:
    expected = " or ".join("None" if member is NoneType else getattr(member, "__name__", str(member)) for member in get_args(hint))

    def convert(value: Any) -> Any:
        nested_error: _ValidationError | None = None
        for option in options:
            try:
                return option(value)
            except _ValidationError as error:
                nested_error = error if error.nested else nested_error
        raise nested_error or _type_mismatch(value, expected)

    return convert


def _literal_converter(values: tuple[Any, ...]) -> Convert:
    def convert(value: Any) -> Any:
        if any(value == allowed and _type_name(type(value)) == _type_name(type(allowed)) for allowed in values):
            return value
        raise _ValidationError(f"is not one of {', '.join(map(repr, values))}")

    return convert


def _enum_converter(target: type[Enum]) -> Convert:
    def convert(value: Any) -> Any:
        try:
            return target(value)
        except ValueError:
            raise _ValidationError(f"is not a valid {target.__name__}") from None

    return convert


def _type_mismatch(value: Any, expected: str) -> _ValidationError:
    return _ValidationError(f"is {_with_article(_type_name(type(value)))}, expected {expected}")


def _prepend_path(step: str | int, error: _ValidationError) -> _ValidationError:
    error.path.insert(0, step)
    error.nested = True
    return error


def _with_article(type_name: str) -> str:
    return f"{'an' if type_name[0] in 'aeio' else 'a'} {type_name}"


def _type_name(kind: type) -> str:
    return "None" if kind is NoneType else "float" if kind is _JsonNumber else kind.__name__
