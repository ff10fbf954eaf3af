"""Passes the log lines of Java clients to the logger `jmsclient.java`.

`java/support/Slf4jProvider.java` sends SLF4J's lines to java.util.logging, and `LogHandler.java` sends all of its lines here.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Any
from weakref import WeakKeyDictionary

import jpype

from jmsclient.events import logger_of
from jmsclient_jvm.errors import describe, without_secrets

_LEVELS = ((1000, logging.ERROR), (900, logging.WARNING), (800, logging.INFO))
"""Python's level for each level of java.util.logging. All lower ones are DEBUG."""
_QPID_REFUSED_LINK = "Open of resource:"
"""Starts Qpid JMS's warning of a refused link. The caller also gets that as an exception, which a probe expects."""
_logger = logger_of("java")
_secrets: WeakKeyDictionary[object, Collection[str]] = WeakKeyDictionary()


def hide_in_log(owner: object, secrets: Collection[str]) -> None:
    """Hide these values in the clients' log lines for as long as `owner` exists."""
    _secrets[owner] = secrets


def forward_client_log() -> Any:
    """Replace Java's console log, and return the Java handler. Return None if the user has configured java.util.logging."""
    system = jpype.JClass("java.lang.System")
    java_logging = jpype.JPackage("java.util.logging")
    if any(system.getProperty(f"java.util.logging.config.{source}") for source in ("file", "class")):
        return None
    root = java_logging.Logger.getLogger("")
    for console in root.getHandlers():
        root.removeHandler(console)
    # Debug lines need a level on this very logger, because the clients write several for each message.
    if logging.NOTSET < _logger.level <= logging.DEBUG:
        root.setLevel(java_logging.Level.FINE)
    handler = jpype.JClass("jmsclient.LogHandler")(jpype.JProxy("jmsclient.LogHandler$Sink", dict={"log": _log}))
    root.addHandler(handler)
    return handler


def _log(source: str, java_level: int, text: str, thrown: Any) -> None:
    level = next((level for lowest, level in _LEVELS if java_level >= lowest), logging.DEBUG)
    if text.startswith(_QPID_REFUSED_LINK):
        level = logging.DEBUG
    if _logger.isEnabledFor(level):
        owners = (reference() for reference in _secrets.keyrefs())  # a copy, because other threads may connect meanwhile
        secrets = sorted({secret for owner in owners if owner for secret in _secrets[owner]}, key=len, reverse=True)
        cause = "" if thrown is None else f": {describe(thrown, secrets)}"
        _logger.log(level, "%s: %s%s", source, without_secrets(text, secrets), cause)
