"""Sets properties of Java beans, such as connection factories, from text."""

from __future__ import annotations

from collections.abc import Callable
from difflib import get_close_matches
from typing import Any

import jpype

from jmsclient.errors import ConfigurationError
from jmsclient.urls.parameters import parse_boolean


def _boolean(text: str) -> Any:
    value = parse_boolean(text)
    if value is None:
        raise ValueError
    return jpype.JBoolean(value)


_CONVERTERS: dict[str, Callable[[str], Any]] = {
    "int": lambda text: jpype.JInt(int(text)),
    "integer": lambda text: jpype.JObject(int(text), "java.lang.Integer"),
    "long": lambda text: jpype.JLong(int(text)),
    "short": lambda text: jpype.JShort(int(text)),
    "double": lambda text: jpype.JDouble(float(text)),
    "float": lambda text: jpype.JFloat(float(text)),
    "boolean": _boolean,
    "string": str,
    "url": lambda text: jpype.java.net.URL(text),  # noqa: PLW0108  # the lambda defers the lookup until Java is running
    "uri": lambda text: jpype.java.net.URI(text),  # noqa: PLW0108
}
"""The converters by Java parameter type, in the order in which overloaded setters are tried."""


def set_property(bean: Any, name: str, text: str) -> None:
    """Call the setter for `name`, ignoring case. `a.b` sets `b` on the result of `getA()`.

    Raises:
        ConfigurationError: There is no such setter, or it refuses the value. The value is never shown, as it may be a secret.
    """
    owner = str(bean.getClass().getName())
    first, dot, rest = name.partition(".")
    methods = {method.lower(): method for method in dir(bean)}
    if dot and (getter := methods.get(f"get{first.lower()}")):
        set_property(getattr(bean, getter)(), rest, text)
        return
    setters = _setters_by_type(bean, name)
    if not setters:
        if "setproperty" not in methods:
            raise ConfigurationError(f"{owner} has no property {name!r}; {_unknown_property_advice(name, methods)}")
        setters["string"] = lambda value: bean.setProperty(name, value)
    if "string" in setters and text.lower() not in ("true", "false", "yes", "no"):
        setters.pop("boolean", None)  # if the setter also takes text, a value such as `1` may not mean a boolean
    problem = "cannot be set from text; build the factory in Python and give factory=module:function"
    for kind, convert in _CONVERTERS.items():
        if kind in setters:
            try:
                setters[kind](convert(text))
            except jpype.JException as error:
                problem = f"was refused with {error.getClass().getSimpleName()}; check its name and value"
            except (ValueError, OverflowError, TypeError):
                problem = f"needs a value of type {kind}"
            else:
                return
    raise ConfigurationError(f"property {name!r} of {owner} {problem}")


def _setters_by_type(bean: Any, name: str) -> dict[str, Callable[[Any], object]]:
    """Return the overloads of a property's setter, keyed like `_CONVERTERS`."""
    return {
        str(method.getParameterTypes()[0].getSimpleName()).lower(): getattr(bean, str(method.getName()))
        for method in bean.getClass().getMethods()
        if str(method.getName()).lower() == f"set{name.lower()}" and method.getParameterCount() == 1
    }


def _unknown_property_advice(name: str, methods: dict[str, str]) -> str:
    """Suggest a similar property. `methods` has the bean's method names, keyed by their lowercase forms."""
    similar = get_close_matches(f"set{name.lower()}", [method for method in methods if method.startswith("set")], 1)
    advice = f"did you mean {methods[similar[0]][3:]}?" if similar else "see the setters in the vendor's documentation"
    if name == "brokerURL":
        advice += "; artemis:// needs a client from 2.19.1"
    return advice
