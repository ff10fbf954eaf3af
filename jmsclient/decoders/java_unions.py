"""Converts Java data to an annotated type, in which each union takes the member that is named like the bean's class."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

from jmsclient.errors import MessageFormatError
from jmsclient.message.annotations import class_of, is_from_library, resolve_alias, sent_fields
from jmsclient.message.java_bean import JavaBean
from jmsclient.message.json_text import has_fields, parse_json, to_json
from jmsclient.message.typed_bodies import model_converter
from jmsclient.message.typed_fields import Convert, FieldError, FieldPlan
from jmsclient.message.validation_errors import describe_validation


class JavaPlan(FieldPlan):
    """Creates converters for Java data. They call `guessed` with each type in which a union chooses without a name."""

    def __init__(self, guessed: Callable[[Any], None]) -> None:
        super().__init__(model_converter, [])
        self._guessed = guessed
        self._fields = cache(sent_fields)
        self._adapter = cache(lambda hint: sys.modules["pydantic"].TypeAdapter(hint))  # noqa: PLW0108  # pydantic is optional

    def _resolved_converter(self, hint: Any) -> Convert:
        convert = super()._resolved_converter(hint)
        if (convert_body := model_converter(hint)) is not None:
            convert = partial(self._convert_model, hint, convert_body)
        if len(members_of(hint)) < 2:
            return convert
        options = [(members_of(part), self.converter(part)) for part in get_args(hint)]  # an alias may refer to itself

        def choose(value: Any) -> Any:
            if len(named := [option for members, option in options for member in members if _is_named(member, value)]) == 1:
                return named[0](value)
            if isinstance(value, dict):
                self._guessed(hint)
            return convert(value)

        return choose

    def _convert_model(self, hint: Any, convert_body: Convert, value: Any) -> Any:
        """Convert with pydantic or msgspec. They know no Java names, so they get the members of unions as finished objects."""
        try:
            if (built := self._build_members(hint, value, hint)) is not value:
                return self._validate(hint, built, hint)
        except (ValueError, TypeError, AttributeError) as error:
            if (problem := describe_validation(error)) and not getattr(hint, "model_config", {}).get("strict"):
                raise FieldError(f"is invalid: {problem}", nested=True) from None
            self._guessed(hint)  # the model has a validator that needs dicts, or reads some field only from JSON
        try:
            return convert_body(value if isinstance(value, dict) else to_json(value))
        except MessageFormatError as error:
            raise FieldError(str(error).removeprefix("the body "), nested=True) from None

    def _validate(self, hint: Any, value: Any, model: Any) -> Any:
        is_struct = is_from_library(model, "msgspec", "Struct")
        validate = partial(sys.modules["msgspec"].convert, type=hint) if is_struct else self._adapter(hint).validate_python
        with suppress(ValueError):
            return validate(value)
        return validate(_as_in_json(value))  # a field of type str takes a UUID only as text

    def _build_members(self, hint: Any, value: Any, model: Any) -> Any:
        """Replace each bean that names a member of a union inside `model`. Return `value` itself if there is none."""
        if not isinstance(value, dict | list):
            return value
        if len(members := members_of(hint)) > 1:
            if len(named := [member for member in members if _is_named(member, value)]) == 1:
                return self._validate(named[0], self._build_members(named[0], value, model), model)
            self._guessed(hint)
            return value
        hint = next(iter(members), Any)
        fields = self._fields(hint)
        arguments = [argument for argument in get_args(hint) if argument is not ...] or [Any]
        if is_from_library(hint, "pydantic", "RootModel"):
            return self._build_members(fields["root"], value, model)
        other = Any if fields else arguments[-1]
        items, hints = (value, fields) if isinstance(value, dict) else (dict(enumerate(value)), dict(enumerate(arguments)))
        built = {key: self._build_members(hints.get(key, other), item, model) for key, item in items.items()}
        if all(built[key] is item for key, item in items.items()):
            return value
        return built if isinstance(value, dict) else list(built.values())


def members_of(hint: Any) -> list[Any]:
    """Return a union's members other than None, or else the type itself."""
    if get_origin(hint := resolve_alias(hint)) in (Union, UnionType):
        return [member for argument in get_args(hint) for member in members_of(argument)]
    return [] if hint is NoneType else [hint]


def _is_named(hint: Any, value: Any) -> bool:
    """Return whether `hint` has the simple name of a bean's class, or is a collection that names each bean in `value`."""
    if isinstance(value, JavaBean):
        name: str = getattr(class_of(hint), "__name__", "").partition("[")[0]
        return name == value.java_class.replace("$", ".").rpartition(".")[2]
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    members = [member for argument in get_args(hint) for member in members_of(argument)]
    return bool(items) and all(any(_is_named(member, item) for member in members) for item in items)


def _as_in_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _as_in_json(item) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(_as_in_json, value))
    with suppress(MessageFormatError):
        return value if has_fields(value) else parse_json(to_json(value))
    return value
