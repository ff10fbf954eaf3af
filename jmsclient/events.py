"""Things worth telling: one line to `logging` and one record to whoever listens.

An event has a name that never changes, a sentence for people, and fields for machines. Never a body, never a secret; one event
a fault however long it lasts. Listeners (a journal, a test) get every event, whatever the log level.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.errors import MAX_TEXT_LENGTH, printable


@dataclass(frozen=True, kw_only=True, slots=True)
class Event:
    """A structured event, as logged and passed to subscribers."""

    name: str
    """A stable name, such as `lease_lost`."""
    area: str
    """The component that emitted the event."""
    text: str
    """A description for people."""
    level: int = logging.INFO
    """The `logging` level."""
    fields: dict[str, Any] = field(default_factory=dict)
    """Scalar values and lists of message ids, by name."""


MAX_LINE_LENGTH = 12_000
"""Characters that one event says at most: room for as many ids as are named together."""
MAX_ID_LENGTH = 200
MAX_WARNING_LENGTH = 240
MAX_IDS_PER_EVENT = 50
"""Messages that one event names at most: their ids fit into a line that every log takes whole."""
MAX_FRAMES = 5
_HERE = os.path.join(os.path.dirname(__file__), "")
DEPRECATED_NAMES = {"order_waits": "serial_waits"}
"""The former names of renamed events. Listeners receive such an event under both names; logs and journals use the current one."""
Listener = Callable[[Event], None]
_changing = threading.Lock()  # held only while the tuple is replaced
_listeners: tuple[Listener, ...] = ()  # replaced whole, so that emitting needs no lock
_loggers: dict[str, logging.Logger] = {}  # `getLogger` takes a lock each time
_warnings: dict[str, tuple[float, str]] = {}  # when the last event of each name came, and its text


def subscribe(listener: Listener) -> Callable[[], None]:
    """Subscribe to all events in this process.

    Args:
        listener: Called on the emitting thread, so it must not block. Its exceptions are logged.

    Returns:
        A function that ends the subscription.
    """
    global _listeners
    with _changing:
        _listeners = (*_listeners, listener)
    subscribed = True

    def unsubscribe() -> None:
        global _listeners
        nonlocal subscribed
        with _changing:
            if subscribed:
                subscribed = False
                left = list(_listeners)
                left.remove(listener)
                _listeners = tuple(left)

    return unsubscribe


class _OneLine(logging.Filter):
    """What is logged names ids, properties and what a broker said, which are others': none of them may look like a line of its
    own or steer the terminal that shows it, and none fills the log."""

    def filter(self, record: logging.LogRecord) -> bool:
        if not hasattr(record, "event"):  # `emit` has escaped its text, and its template must stay
            record.msg, record.args = printable(record.getMessage(), MAX_LINE_LENGTH), None
        for name, value in vars(record).items():
            if name.startswith("jms_") and isinstance(value, str):
                setattr(record, name, printable(value, MAX_TEXT_LENGTH))
        if record.exc_info and record.exc_info[1] is not None:
            error = record.exc_info[1]
            record.exc_text = f"({type(error).__name__}, stack omitted)" if omits_traceback(record) else _traceback(error)
        return True


def omits_traceback(record: logging.LogRecord) -> bool:
    """Return whether a record carries its exception only for error trackers."""
    return hasattr(record, "omit_traceback")


def _traceback(error: BaseException) -> str:
    """A traceback as Python writes it, but what each exception says stays one line."""
    lines: list[str] = []
    for part in traceback.format_exception(error):
        if part.startswith("  "):  # files, lines and code
            lines.append(part.rstrip("\n"))
        else:
            lines.append(printable(part.strip("\n"), MAX_TEXT_LENGTH))
    return "\n".join(lines)


def frames_of(error: BaseException) -> list[str]:
    """Where the error was raised, by file, line and function, the place itself last; no values and no code. Files of this library
    are left out where others are there."""
    found = [(frame.f_code.co_filename, line, frame.f_code.co_name) for frame, line in traceback.walk_tb(error.__traceback__)]
    found = [one for one in found if not one[0].startswith(_HERE)] or found
    return [f"{os.path.basename(file)}:{line} {function}" for file, line, function in found[-MAX_FRAMES:]]


def is_library_only(error: BaseException) -> bool:
    """Whether the error has passed through no code but this library's."""
    return all(frame.f_code.co_filename.startswith(_HERE) for frame, _ in traceback.walk_tb(error.__traceback__))


def as_json(line: dict[str, Any]) -> str:
    """An object as one line of JSON that people can read: only what could steer a terminal is escaped."""
    text = json.dumps(line, ensure_ascii=False, default=str)
    return text if text.isprintable() else "".join(one if one.isprintable() else json.dumps(one)[1:-1] for one in text)


_one_line = _OneLine()


def logger_of(area: str) -> logging.Logger:
    """The logger `jmsclient.<area>`; for what is no event. All that the library logs is logged by one of these."""
    logger = logging.getLogger(f"jmsclient.{area}")
    logger.addFilter(_one_line)  # once, however often it is asked for
    return logger


def emit(
    area: str,
    name: str,
    text: str,
    *,
    level: int = logging.INFO,
    traceback_of: BaseException | None = None,
    exception: BaseException | None = None,
    **fields: Any,
) -> None:
    """Tell of an event: a record of logger `jmsclient.<area>` with the fields as `extra`, and a call to each listener. The log gets
    the traceback of an error besides, where one is given. `exception` is attached to the record without printing its traceback."""
    logger = _loggers.get(area) or _logger(area)
    text = printable(text, MAX_LINE_LENGTH)
    if level >= logging.WARNING:
        _warnings[name] = (time.monotonic(), text)
    if logger.isEnabledFor(level):
        extra = {"event": name, **{f"jms_{key}": value for key, value in fields.items()}}
        if traceback_of is None and exception is not None:
            traceback_of, extra["omit_traceback"] = exception, True
        # Error trackers group records by their template, so each event has a constant one of its own.
        logger.log(level, f"%({name})s", {name: text}, exc_info=traceback_of, extra=extra)
    if _listeners:
        _notify(Event(name=name, area=area, text=text, level=level, fields=fields), logger)
        if name in DEPRECATED_NAMES:
            _notify(Event(name=DEPRECATED_NAMES[name], area=area, text=text, level=level, fields=fields), logger)


def _notify(event: Event, logger: logging.Logger) -> None:
    for listener in _listeners:
        try:
            listener(event)
        except Exception:
            logger.exception("an event listener failed on %s", event.name)


def emit_messages(
    area: str,
    name: str,
    text: str,
    message_ids: Sequence[str | None],
    *,
    level: int = logging.WARNING,
    is_final: bool = True,
    **fields: Any,
) -> None:
    """Name each of these messages: one event for NAMED_TOGETHER of them, whose text is their number, `text` and their ids. So what
    becomes of 100,000 messages at once is 2,000 lines, in each of which people and `grep` find the ids. Listeners
    take the field `message_ids` for messages that are `gone`, so the ids of others are in `ids`."""
    if not is_event_enabled(area, level):
        return
    for start in range(0, len(message_ids), MAX_IDS_PER_EVENT):
        some = [printable(one or "(no id)", MAX_ID_LENGTH) for one in message_ids[start : start + MAX_IDS_PER_EVENT]]
        number = "1 message" if len(some) == 1 else f"{len(some)} messages"
        told = f"{number} {text}: {', '.join(some)}"
        fields["message_ids" if is_final else "ids"] = some
        emit(area, name, told, level=level, count=len(some), **fields)


def latest_warnings() -> list[tuple[float, str]]:
    """The age in seconds and the text of the last warning or error of each name, the newest first. A listener could gather these
    too, but would have every message pay for its events."""
    return sorted((time.monotonic() - at, printable(text, MAX_WARNING_LENGTH)) for at, text in _warnings.copy().values())


def is_event_enabled(area: str, level: int) -> bool:
    """Whether anybody would hear an event: asked first where making its text costs something once a message."""
    return bool(_listeners) or (_loggers.get(area) or _logger(area)).isEnabledFor(level)


def _logger(area: str) -> logging.Logger:
    return _loggers.setdefault(area, logger_of(area))


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
