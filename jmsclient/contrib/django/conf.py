"""Reads and validates the `JMSCLIENT` setting."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from django.conf import settings

from jmsclient import ConfigurationError, WorkerOptions
from jmsclient.history.local_urls import local_address, scheme_of
from jmsclient.urls.objects import url_text

_TYPES: dict[str, tuple[type, ...]] = {
    "URL": (str, type(None)),
    "NAMESPACE": (str,),
    "DATABASE": (str,),
    "HISTORY": (str, type(None)),
    "RELAY": (bool,),
    "MIDDLEWARE": (list, tuple),
    "OPTIONS": (WorkerOptions,),
}


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class ProjectSettings:
    """The keys of `JMSCLIENT`, with their defaults."""

    database: str
    history: str | None
    url: str | None = None
    namespace: str = "default"
    relay: bool = True
    middleware: Sequence[str] = ()
    options: WorkerOptions | None = None


def project_settings() -> ProjectSettings:
    """Return the current settings. Raises ConfigurationError if they are invalid."""
    configured = getattr(settings, "JMSCLIENT", {})
    if not isinstance(configured, Mapping):
        raise ConfigurationError(f"the JMSCLIENT setting is a {type(configured).__name__}: expected a dict")
    configured = {key: url_text(value) if key in ("URL", "HISTORY") else value for key, value in configured.items()}
    for key, value in configured.items():
        if key not in _TYPES:
            raise ConfigurationError(f"JMSCLIENT has the unknown key {key!r}: expected {', '.join(_TYPES)}")
        if not isinstance(value, _TYPES[key]):
            raise ConfigurationError(f"JMSCLIENT[{key!r}] has type {type(value).__name__}: expected {_TYPES[key][0].__name__}")
        if value == "":
            raise ConfigurationError(f"JMSCLIENT[{key!r}] is empty: set a value or remove the key")
    database = configured.get("DATABASE", "default")
    values = {"DATABASE": database, "HISTORY": f"django:{database}", **configured}
    return ProjectSettings(**{key.lower(): value for key, value in values.items()})


def history_alias(history: object) -> str | None:
    """Return the database alias of a `django:ALIAS` URL, or None for any other history."""
    return (local_address(str(history)).name or "default") if scheme_of(history) == "django" else None
