"""Parses the parameters of an `embedded:` URL: the store, the default destination settings and the pauses at startup.

See rules RA-1 and IF-13, and "Pauses" in docs/reference/in-flight.md.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path

from jmsclient.errors import ConfigurationError
from jmsclient.options import DefaultReadAhead
from jmsclient.urls.parameters import UrlParameters
from jmsclient_embedded.pauses import PauseKind
from jmsclient_embedded.settings import QueueSettings

_TEMPLATE_FIELDS = {setting.name: setting for setting in fields(QueueSettings) if setting.name != "quota"}
_DEFAULT_SETTINGS = QueueSettings()
_PAUSES = {f"{pause.value}_paused": pause for pause in PauseKind}
_SCAN_PARAMETER = "expiration_scan"
ALLOWED = ("store", "private", "attach", _SCAN_PARAMETER, *_PAUSES, *_TEMPLATE_FIELDS)
_FLAG_VALUES = {"true": True, "false": False, "default": None}
_KEYWORD_SETTINGS = ("expiration_policy", "delivery_mode_override")
_READ_AHEAD = {option.value: option for option in DefaultReadAhead if option is not DefaultReadAhead.UNKNOWN}


@dataclass(frozen=True, kw_only=True, slots=True)
class BrokerParameters:
    """The parsed parameters of an `embedded:` URL.

    Attributes:
        store: The absolute path of the store file, or None for an in-memory broker.
        private: Whether an in-memory broker ends with its last connection, which is useful in tests.
        attach: Whether to connect to the process that holds the store, if another process does.
        defaults: The settings of destinations that are created on first use.
        startup: The broker-wide pauses at startup. None leaves the decision to each destination.
        scan_interval: The seconds between scans for expired messages (IF-33), or 0 to disable the scans.
    """

    store: Path | None = None
    private: bool = False
    attach: bool = field(default=False, compare=False)
    defaults: QueueSettings = field(default_factory=QueueSettings)
    startup: dict[PauseKind, bool | None] = field(default_factory=lambda: dict.fromkeys(PauseKind))
    scan_interval: float = 30.0


def parse_parameters(parameters: Mapping[str, str]) -> BrokerParameters:
    """Parse a URL's query parameters. Raises a ConfigurationError that names the invalid parameter and its allowed values."""
    for name in parameters:
        if name not in ALLOWED:
            raise ConfigurationError(f"unknown parameter {name!r} of an embedded: URL; allowed: {', '.join(ALLOWED)}")
    store = parameters.get("store")
    url_parameters = UrlParameters(parameters)
    attach = url_parameters.boolean("attach", default=False)
    if attach and store is None:
        raise ConfigurationError("attach=yes without a store: only a store is shared between processes; add store=FILE")
    return BrokerParameters(
        store=None if store is None else _resolve_store_path(store),
        private=url_parameters.boolean("private", default=False),
        attach=attach,
        defaults=_parse_template(parameters),
        startup={pause: url_parameters.choice(name, None, _FLAG_VALUES) for name, pause in _PAUSES.items()},
        scan_interval=url_parameters.number(_SCAN_PARAMETER, 30.0, "seconds as a number >= 0", lambda value: value >= 0),
    )


def _parse_template(parameters: Mapping[str, str]) -> QueueSettings:
    values = {name: _parse_setting(parameters, name) for name in _TEMPLATE_FIELDS if name in parameters}
    return QueueSettings(**values) if values else _DEFAULT_SETTINGS  # type: ignore[arg-type]  # QueueSettings validates the values


def _parse_setting(parameters: Mapping[str, str], name: str) -> object:
    """Convert a URL parameter to the type of its `QueueSettings` field."""
    url_parameters = UrlParameters(parameters)
    match str(_TEMPLATE_FIELDS[name].type).removesuffix(" | None"):
        case "int":
            return url_parameters.integer(name, None, "a whole number, or -1 for none")
        case "float":
            return url_parameters.number(name, None)
        case "bool":
            return url_parameters.choice(name, None, _FLAG_VALUES)
        case "DefaultReadAhead":
            return url_parameters.choice(name, None, _READ_AHEAD, f"one of {', '.join(_READ_AHEAD)}")
    text = parameters[name]
    if not text.strip():
        raise ConfigurationError(f"{name} is empty: expected a value, or none")
    if name in _KEYWORD_SETTINGS:
        text = text.strip().lower()
    return None if text.lower() == "none" else text


def _resolve_store_path(text: str) -> Path:
    """Return the canonical path of a store, so that all symbolic links to it share one lock file and one socket."""
    if not text.strip():
        raise ConfigurationError("store='': expected the path of a file, such as embedded:?store=shop.db")
    try:
        path = Path(text).resolve()
        if path.is_symlink():  # since Python 3.13, `resolve` does not raise on a symlink loop
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
        return path
    except (OSError, RuntimeError, ValueError) as error:  # a symlink loop or an illegal character
        raise ConfigurationError(f"store={text!r}: expected the path of a file ({error})") from error
