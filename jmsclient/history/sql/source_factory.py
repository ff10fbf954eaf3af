"""Chooses the `SqlSource` for the object that an application passes to `SqlHistory`."""

from __future__ import annotations

import sys
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.history.sql.databases import EXPECTED_SOURCE
from jmsclient.history.sql.engine import EngineSource
from jmsclient.history.sql.sources import DriverSource, SqlSource
from jmsclient.history.sql.watchdog import Watchdog


def open_source(source: Any, watchdog: Watchdog, limit: float) -> SqlSource:
    """Return the `SqlSource` for an Engine or a connect function. Raises ConfigurationError for any other object."""
    if hasattr(source, "sync_engine"):
        if (version := sys.modules["sqlalchemy"].__version__).startswith("1."):
            raise ConfigurationError(f"SqlHistory: an AsyncEngine needs SQLAlchemy 2.0 or later, not {version}")
        from jmsclient.history.sql.async_engine import AsyncEngineSource

        return AsyncEngineSource(source, watchdog, limit)
    if hasattr(source, "dialect") and hasattr(source, "connect"):
        return EngineSource(source, watchdog, limit)
    if callable(source):
        return DriverSource(source, watchdog, limit)
    raise ConfigurationError(f"SqlHistory(<{type(source).__name__}>): expected {EXPECTED_SOURCE}; pass a URL to open_history")
