"""Checks that the models which a trigger's functions take can be completed, and would give them no wrong value."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.events import logger_of
from jmsclient.message.incomplete_models import incomplete_models
from jmsclient.refusals import refuse
from jmsclient.trigger.declaration.binding import body_types, misread_bodies
from jmsclient.trigger.declaration.spec import Declaration

_CALLED_FOR_EACH_MESSAGE = ("function", "id_from", "order_by")
_FUNCTIONS = (*_CALLED_FOR_EACH_MESSAGE, "resolver", "on_duplicate")


class ModelProblem(NamedTuple):
    """The text about an incomplete model, and whether it stops the start."""

    text: str
    is_fatal: bool


def model_problems(declared: Mapping[str, Any]) -> Iterator[ModelProblem]:
    """Yield a problem for each incomplete model, given the arguments of a trigger's `Declaration`.

    With a decoder, in a union or in an optional field, messages may never need the model, so the problem is not fatal.
    """
    for setting in _FUNCTIONS:
        for hint in _body_types(declared.get(setting)):
            for problem, is_optional in incomplete_models(hint):
                is_fatal = setting in _CALLED_FOR_EACH_MESSAGE and declared.get("decode") is None and not is_optional
                yield ModelProblem(f"trigger {display_name(declared['name'])!r}: {problem}", is_fatal)


def refuse_misread_bodies(declaration: Declaration) -> None:
    """Raise ConfigurationError if one of the trigger's functions takes a body type that would give it a wrong value."""
    for function in filter(callable, (getattr(declaration, setting) for setting in _FUNCTIONS)):
        problems: Sequence[str] = ()
        with suppress(ValueError):  # a function that is written in C may have no signature
            problems = misread_bodies(function, has_decoder=declaration.decode is not None)
        for problem in problems:
            refuse(f"trigger {display_name(declaration.name)!r}: {problem}")


def check_models(declaration: Declaration) -> None:
    """Raise ConfigurationError for a misread body or a fatal problem of `model_problems`, and log the others."""
    refuse_misread_bodies(declaration)
    problems = list(model_problems({key: getattr(declaration, key) for key in ("name", "decode", *_FUNCTIONS)}))
    if fatal := next((problem for problem in problems if problem.is_fatal), None):
        raise ConfigurationError(fatal.text)
    for problem in dict.fromkeys(problems):
        logger_of("trigger").warning("%s", problem.text)


def _body_types(function: object) -> list[Any]:
    with suppress(ValueError):  # a resolver that is written in C may have no signature
        if callable(function):
            return body_types(function)
    return []
