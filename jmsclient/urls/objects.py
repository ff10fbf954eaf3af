"""Accepts the objects in which applications keep URLs: those of pydantic and yarl, and pydantic's `SecretStr`."""

from __future__ import annotations

from typing import Any, Protocol, TypeAlias, TypeVar, overload, runtime_checkable

T = TypeVar("T")
_URL_PACKAGES = ("pydantic", "pydantic_core", "yarl")


class UrlObject(Protocol):
    """A URL of pydantic or yarl."""

    @property
    def scheme(self) -> str: ...


@runtime_checkable
class SecretUrl(Protocol):
    """A URL in a wrapper that hides it from logs, such as pydantic's `SecretStr`."""

    def get_secret_value(self) -> Any: ...


Url: TypeAlias = str | UrlObject | SecretUrl


@overload
def url_text(url: Url) -> str: ...
@overload
def url_text(url: Url | T) -> str | T: ...
def url_text(url: object) -> object:
    """Return the text of a URL object, including its password. Return any other value unchanged, for the caller to check."""
    if hasattr(type(url), "get_secret_value") and isinstance(url, SecretUrl):
        url = url.get_secret_value()
    packages = (base.__module__.partition(".")[0] for base in type(url).__mro__ if hasattr(base, "scheme"))
    return str(url) if any(package in _URL_PACKAGES for package in packages) else url
