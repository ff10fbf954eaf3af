"""Reads the history's URL file again for each new connection, so that a rotated password or a renewed token takes effect."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.events import emit
from jmsclient.settings import LayeredSettings, SettingsSource, read_settings

Parser = Callable[[str], Mapping[str, Any]]
"""Returns the connection settings of a URL, or raises any error if the URL is invalid."""


class UrlFile:
    """The source of a history's credentials. `path` is None unless the URL came from the setting `history_file`. Thread-safe."""

    def __init__(self, url: str, parse: Parser) -> None:
        self._scheme, _, location = url.partition(":")  # the file may spell the scheme in another way
        self._parse = parse
        self._latest: tuple[str, dict[str, Any]] = (location, {})
        self._has_warned = False
        self.path: Path | None = None
        with suppress(ConfigurationError, OSError):  # broken settings do not concern a URL that the program gives
            path = read_settings().secret_file("history")
            # Reread only a regular file, because a pipe can be read only once.
            if path is not None and path.is_file() and _read_location(path) == location:
                self.path, self._latest = path.absolute(), (location, self._credentials(location))

    def credentials(self) -> dict[str, Any]:
        """Return the file's user name and password as connection settings. An unusable file leaves the last ones in effect."""
        if self.path is None:
            return {}
        try:
            if (location := _read_location(self.path)) != self._latest[0]:
                credentials = self._credentials(location)
                if "password" in self._latest[1].keys() - credentials.keys():  # as in a file that is half written
                    raise ValueError
                self._latest = location, credentials
            self._has_warned = False
        except Exception:  # noqa: BLE001  # each driver has its own errors, and their text may contain the password
            if not self._has_warned:
                self._has_warned = True
                text = f"{str(self.path)!r} cannot be read, or has no valid URL with a password; the history keeps its credentials"
                emit("history", "history_file_unusable", text, level=logging.WARNING, path=str(self.path))
        return self._latest[1]

    def _credentials(self, location: str) -> dict[str, Any]:
        settings = self._parse(f"{self._scheme}:{location}")
        return {name: settings[name] for name in ("user", "username", "password") if settings.get(name)}


def _read_location(path: Path) -> str:
    return str(LayeredSettings(SettingsSource({"history_file": path}, str))["history"]).partition(":")[2]
