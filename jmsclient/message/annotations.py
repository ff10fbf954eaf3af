"""Resolves aliases, generics and unions in the annotations of typed bodies."""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Final, Generic, NewType, TypeVar, get_args, get_origin, get_type_hints
from uuid import UUID

from jmsclient.errors import ConfigurationError

_ALSO_READ_BY: Final[dict[Any, tuple[type, ...]]] = {int: (float, Decimal), float: (Decimal,), date: (datetime, time)}


def class_of(hint: Any) -> Any:
    """Return the class of an annotation without its type arguments."""
    return get_origin(hint) or hint


def is_dataclass(hint: Any) -> bool:
    """Return whether `hint` is a dataclass, with or without type arguments."""
    return isinstance(class_of(hint), type) and dataclasses.is_dataclass(class_of(hint))


def has_default(field: dataclasses.Field[Any]) -> bool:
    """Return whether a dataclass field has a default value or a default factory."""
    return field.default is not dataclasses.MISSING or field.default_factory is not dataclasses.MISSING


def is_named_tuple(hint: Any) -> bool:
    """Return whether `hint` is a tuple class with named fields, with or without type arguments."""
    return is_subclass(hint, tuple) and hasattr(class_of(hint), "_fields")


def is_typed_dict(hint: Any) -> bool:
    """Return whether `hint` is a TypedDict. Unlike `typing.is_typeddict`, this also recognizes those of `typing_extensions`."""
    return is_subclass(hint, dict) and hasattr(class_of(hint), "__required_keys__")


def is_subclass(hint: Any, base: Any) -> bool:
    """Return whether `hint` is a subclass of `base`, with or without type arguments."""
    return isinstance(class_of(hint), type) and issubclass(class_of(hint), base)


def is_from_library(hint: Any, library: str, base: str) -> bool:
    """Return whether `hint` is a subclass of a library's class, without importing the library."""
    module = sys.modules.get(library)  # a subclass can exist only if the library was imported
    return module is not None and is_subclass(hint, getattr(module, base))


def resolve_alias(hint: Any) -> Any:
    """Return the type behind a `type` statement, `NewType`, `Annotated` or `Final`."""
    if get_origin(hint) in (Annotated, Final):
        return resolve_alias(get_args(hint)[0])
    if isinstance(hint, NewType):
        return resolve_alias(hint.__supertype__)
    if hasattr(hint, "__value__"):
        variables = getattr(hint, "__type_params__", ())
        return resolve_alias(_substitute(hint.__value__, dict(zip(variables, get_args(hint), strict=False))))
    return hint


def field_types(hint: Any, *, include_extras: bool = False) -> dict[str, Any]:
    """Return the types of a class's fields, with type arguments in place of variables. Raises ConfigurationError."""
    target = class_of(hint)
    try:
        declared = get_type_hints(target, include_extras=include_extras)
    except (NameError, TypeError) as error:
        raise ConfigurationError(f"{target.__name__}: its annotations cannot be resolved: {error}") from error
    # A TypedDict repeats the fields of its bases, so the class that declares a field first decides what its variables mean.
    variables = {name: bound for base, bound in _ancestry(hint) for name in inspect.get_annotations(base)}
    return {name: _substitute(field, variables.get(name, {})) for name, field in declared.items()}


def sent_fields(hint: Any) -> dict[Any, Any]:
    """Return the field types of a model, dataclass or TypedDict by the names that a body may use. Other types have none."""
    if is_model := is_from_library(hint, "pydantic", "BaseModel"):
        if hint is sys.modules["pydantic"].BaseModel:  # the base class has no fields, and cannot be rebuilt
            return {}
        hint.model_rebuild(raise_errors=False)  # until its first use, a model does not know the classes that follow it
    if fields := hint.model_fields if is_model else getattr(hint, "__pydantic_fields__", None):
        return {
            alias if isinstance(alias, str) else name: field.rebuild_annotation()
            for name, field in fields.items()
            for alias in (name, *getattr(field.validation_alias, "choices", [field.validation_alias]))
        }
    with suppress(ConfigurationError, NameError):  # pydantic and msgspec resolve names in their own way
        if is_from_library(hint, "msgspec", "Struct"):
            return {field.encode_name: field.type for field in sys.modules["msgspec"].structs.fields(hint)}
        if is_dataclass(hint) or is_typed_dict(hint):
            return field_types(hint)
    return {}


def nested_types(hint: Any, seen: list[Any] | None = None) -> list[Any]:
    """Return a type and all the types within it, without their aliases."""
    seen = [] if seen is None else seen
    with suppress(ConfigurationError, NameError):  # an annotation may name a type that is not defined yet
        if (hint := resolve_alias(hint)) not in seen:
            seen.append(hint)
            fields = field_types(hint) if hasattr(class_of(hint), "_fields") else sent_fields(hint)  # a NamedTuple has `_fields`
            for part in (*get_args(hint), *fields.values()):
                nested_types(part, seen)
    return seen


def _ancestry(hint: Any) -> Iterator[tuple[type, dict[Any, Any]]]:
    """Yield a class and then its bases, each with the values of its type variables."""
    target = class_of(hint)
    if isinstance(target, type) and target is not Generic:
        bound = dict(zip(getattr(target, "__parameters__", ()), get_args(hint), strict=False))
        yield target, bound
        for base in vars(target).get("__orig_bases__", target.__bases__):
            if class_of(base) is not Generic:
                yield from _ancestry(_substitute(base, bound))


def _substitute(hint: Any, bound: Mapping[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return bound.get(hint, hint)
    is_generic = get_origin(hint) is not None or is_from_library(hint, "pydantic", "BaseModel")
    if bound and is_generic and (variables := getattr(hint, "__parameters__", ())):
        return hint[tuple(bound.get(variable, variable) for variable in variables)]
    return hint


def narrowest_first(members: Sequence[Any]) -> list[Any]:
    """Order a union's members so that none reads what another has written, as `datetime` would read a date."""
    ordered: list[Any] = []
    for member in members:
        wider = (index for index, other in enumerate(ordered) if _is_narrower(resolve_alias(member), resolve_alias(other)))
        ordered.insert(next(wider, len(ordered)), member)
    return ordered


def _is_narrower(one: Any, other: Any) -> bool:
    if is_dataclass(one) and is_dataclass(other):
        return _field_names(one) < _field_names(other)
    return isinstance(one, type) and other in _ALSO_READ_BY.get(one, ())


def _field_names(hint: Any) -> set[str]:
    return {field.name for field in dataclasses.fields(class_of(hint)) if field.init}


def look_alike(one: Any, other: Any) -> bool:
    """Return whether JSON cannot tell which of two members of a union was sent, although their values are not equal."""
    one, other = resolve_alias(one), resolve_alias(other)
    if is_dataclass(one) and is_dataclass(other):
        return class_of(one) is not class_of(other) and field_types(one) == field_types(other)
    if is_from_library(one, "msgspec", "Struct") and is_from_library(other, "msgspec", "Struct"):
        required = {field.encode_name for field in sys.modules["msgspec"].structs.fields(one) if field.required}
        return class_of(one).__struct_config__.tag is None and required <= set(class_of(other).__struct_encode_fields__)
    return _is_written_as(one, other) or _is_written_as(other, one)


def _is_written_as(hint: Any, plain: Any) -> bool:
    if is_subclass(hint, Enum):
        return any(type(member.value) is plain and member != member.value for member in hint)
    if is_subclass(hint, tuple | set | frozenset):
        return class_of(plain) is list or (is_subclass(plain, tuple) and not is_subclass(hint, tuple))
    return (plain is str and hint in (date, datetime, time, Decimal, UUID)) or (class_of(plain) is dict and is_dataclass(hint))
