"""Configures logging for the command line: one line per record on stderr, as text or JSON.

This is the only module that installs a log handler. Records contain the fields passed to `events.emit`, which never include message
bodies or secrets. The handler is only a default, which gives way to the application's configuration.
"""

from __future__ import annotations

import copy
import logging
import logging.config
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import wraps
from typing import Any

from jmsclient.destination import display_name
from jmsclient.errors import printable
from jmsclient.events import as_json, omits_traceback
from jmsclient.settings import SETTINGS
from jmsclient.trigger.execution.call_context import FIELDS, HandlerLogFilter

_PREFIX = "jms_"  # `events.emit` prefixes each field, so that it cannot overwrite an attribute of LogRecord


class JsonFormatter(logging.Formatter):
    """Formats a record as one JSON object with its time, level, logger, message, event fields and traceback."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, Any] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if hasattr(record, "event"):
            line["event"] = record.event
        for key, value in vars(record).items():
            if key.startswith(_PREFIX):
                line.setdefault(key.removeprefix(_PREFIX), value)
        if record.exc_info and not omits_traceback(record):
            line["exception"] = record.exc_text or self.formatException(record.exc_info)
        return as_json(line)


class LineFormatter(logging.Formatter):
    """Formats a record as one line, and escapes control characters.

    A record may contain untrusted ids and text, which must not control the terminal or forge further records. The library escapes
    its own records in `jmsclient.events`, and this formatter does the same for other loggers.
    """

    def format(self, record: logging.LogRecord) -> str:
        if omits_traceback(record):
            record = copy.copy(record)  # other handlers still need the exception
            record.exc_info = record.exc_text = None
        return super().format(record)

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802  # overrides a method of logging.Formatter
        record.message = printable(record.message)
        # Append the id of the message being handled to application records. The text of a library event already has it.
        if not hasattr(record, "event") and all(hasattr(record, name) for name in FIELDS):
            trigger, message_id, attempt = (vars(record)[f"jms_{name}"] for name in ("trigger", "message_id", "attempt"))
            record.message += f" [trigger {display_name(str(trigger))}, message {message_id}, attempt {attempt}]"
        return super().formatMessage(record)


def set_up_logging(level: str, form: str) -> None:
    """Send log records of at least `level` to stderr, unless the application configures logging. Call this once per command."""
    _enable(_library_loggers())  # Django applies its LOGGING setting before a command starts
    if logging.root.handlers:
        return
    handler = logging.StreamHandler(sys.stderr)
    handler.addFilter(lambda record: not _is_printed_by_another(handler, record))
    handler.addFilter(HandlerLogFilter(default=None))
    if form == "json":
        handler.setFormatter(JsonFormatter())
    else:
        handler.setFormatter(LineFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=level.upper(), handlers=[handler])
    logging.lastResort = handler  # for a configuration that leaves the root logger without a handler
    # `logging` has no hook for a later configuration. Leaving the root logger without a handler is no alternative: the first
    # `logging.info()` would install one in another format, and the records of loggers with a NullHandler would be lost.
    logging.basicConfig = _replacing(handler, level, logging.basicConfig)
    logging.config.dictConfig = _keeping_library_loggers(logging.config.dictConfig)
    logging.config.fileConfig = _keeping_library_loggers(logging.config.fileConfig)


def _replacing(default: logging.Handler, level: str, basic_config: Callable[..., None]) -> Callable[..., None]:
    """Wrap `basicConfig`, which would do nothing because the root logger has the `default` handler."""

    @wraps(basic_config)
    def configure(**options: Any) -> None:
        if level != SETTINGS["log_level"].default:
            logging.getLogger("jmsclient").setLevel(level.upper())
        if options.keys() - {"level"} or logging.root.handlers != [default]:
            logging.root.removeHandler(default)
            basic_config(**options)
        elif options.get("level") is not None:  # a level alone keeps the command's format
            logging.root.setLevel(options["level"])

    return configure


def _keeping_library_loggers(configure: Callable[..., None]) -> Callable[..., None]:
    """Wrap a function whose `disable_existing_loggers` would silence the library, only because it was imported first."""

    @wraps(configure)
    def configure_and_enable(*arguments: Any, **options: Any) -> None:
        enabled = [logger for logger in _library_loggers() if not logger.disabled]
        configure(*arguments, **options)
        _enable(enabled)

    return configure_and_enable


def _library_loggers() -> list[logging.Logger]:
    loggers = list(logging.root.manager.loggerDict.values())
    return [logger for logger in loggers if isinstance(logger, logging.Logger) and logger.name.partition(".")[0] == "jmsclient"]


def _enable(loggers: list[logging.Logger]) -> None:
    for logger in loggers:
        logger.disabled = False


def _is_printed_by_another(default: logging.Handler, record: logging.LogRecord) -> bool:
    """Return whether one of the application's handlers writes this record to stdout or stderr."""
    return any(
        handler is not default and _prints(handler) and record.levelno >= handler.level and handler.filter(record)
        for handler in _handlers_of(logging.getLogger(record.name))
    )


def _handlers_of(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def _prints(handler: logging.Handler) -> bool:
    stream = getattr(handler, "stream", None) or getattr(getattr(handler, "console", None), "file", None)  # the latter is Rich's
    return stream is not None and stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)


def json_line(level: int, text: str) -> str:
    """Format `text` as a JSON log line, for output that bypasses `logging`."""
    return JsonFormatter().format(logging.LogRecord("jmsclient", level, "", 0, text, None, None))
