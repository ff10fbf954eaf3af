"""Configures logging for the command line: one line per record on stderr, as text or JSON.

This is the only module that installs a log handler. Records contain the fields passed to `events.emit`, which never include message
bodies or secrets.
"""

from __future__ import annotations

import copy
import logging
import sys
from datetime import UTC, datetime
from typing import Any

from jmsclient.destination import display_name
from jmsclient.errors import printable
from jmsclient.events import as_json, omits_traceback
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
    """Send log records of at least `level` to stderr. Call this once, at the start of a command."""
    handler = logging.StreamHandler(sys.stderr)
    handler.addFilter(HandlerLogFilter(default=None))
    if form == "json":
        handler.setFormatter(JsonFormatter())
    else:
        handler.setFormatter(LineFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=level.upper(), handlers=[handler])


def json_line(level: int, text: str) -> str:
    """Format `text` as a JSON log line, for output that bypasses `logging`."""
    return JsonFormatter().format(logging.LogRecord("jmsclient", level, "", 0, text, None, None))
