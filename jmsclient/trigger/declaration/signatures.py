"""Reads the parameters of any callable, through partials and decorators, and calls it with some of them."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from inspect import Parameter
from types import SimpleNamespace
from typing import Any, get_type_hints


@dataclass(frozen=True, slots=True)
class Unresolved:
    """An annotation that cannot be evaluated, such as a name that is imported only under `TYPE_CHECKING`."""

    text: str
    reason: str


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a signature, even if its annotations have undefined names. Raises ValueError if there is none."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def parameters_of(function: Callable[..., Any], *, include_extras: bool = False) -> list[Parameter]:
    """Return the parameters, each with its evaluated annotation or an `Unresolved`. Raises ValueError without a signature."""
    if type(function).__name__ == "AsyncToSync":  # asgiref's adapter does not publish the signature of its function
        function = getattr(function, "awaitable", function)
    declaring = function
    while (inner := called_function(inspect.unwrap(declaring))) is not declaring:
        declaring = inner
    called = called_function(function)
    assigned = {}
    with suppress(NameError, TypeError):  # a decorator may have assigned annotations that the signature does not show
        assigned = inspect.get_annotations(called)
    return [
        parameter.replace(
            annotation=_evaluate(assigned[name], inspect.unwrap(called), include_extras)
            if name in assigned
            else _evaluate(parameter.annotation, declaring, include_extras)
        )
        for name, parameter in signature_of(function).parameters.items()
    ]


def _evaluate(annotation: Any, function: Any, include_extras: bool) -> Any:
    if annotation is Parameter.empty:
        return annotation
    names = getattr(function, "__globals__", {})
    variables = {variable.__name__: variable for variable in getattr(function, "__type_params__", ())}
    try:
        return get_type_hints(SimpleNamespace(__annotations__={"value": annotation}), names, variables, include_extras)["value"]
    except (NameError, TypeError, AttributeError, SyntaxError) as error:
        return Unresolved(str(annotation), str(error))


def called_function(function: Callable[..., Any]) -> Any:
    """Return the function that a call runs first, looking inside a `partial` or a callable object."""
    while isinstance(function, functools.partial):
        function = function.func
    return function if inspect.isroutine(function) else getattr(function, "__call__", function)  # noqa: B004


def with_parameters(function: Callable[..., Any], parameters: list[Parameter], filled: list[Parameter]) -> Callable[..., Any]:
    """Return a callable that takes one positional argument for each of `filled`, and leaves the other parameters to their
    defaults."""
    names = [parameter.name for parameter in filled]
    positional = [parameter for parameter in parameters if parameter.kind <= Parameter.POSITIONAL_OR_KEYWORD]
    if names == [parameter.name for parameter in positional[: len(names)]]:
        return function
    count = 0
    for index, parameter in enumerate(positional):
        if parameter.name in names and (index == count or parameter.kind is Parameter.POSITIONAL_ONLY):
            count = index + 1
    leading = positional[:count]

    def call(*arguments: Any) -> Any:
        values = dict(zip(names, arguments, strict=True))
        return function(*[values.pop(parameter.name, parameter.default) for parameter in leading], **values)

    return call


def check_wrapper(function: Callable[..., Any], parameters: list[Parameter], filled: list[Parameter]) -> None:
    """Raise TypeError if a decorator's wrapper cannot take the arguments that the decorated function declares."""
    if inspect.isfunction(function):
        with_parameters(signature_of(function, follow_wrapped=False).bind, parameters, filled)(*filled)
