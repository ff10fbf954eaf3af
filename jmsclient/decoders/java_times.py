"""Converts Java's dates and times, following the "Serialized Form" page of the Java SE API."""

from __future__ import annotations

import struct
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from functools import cache
from io import BytesIO
from typing import Any, Final
from zoneinfo import ZoneInfo, available_timezones

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
TIME_CLASSES: Final = (
    *("Ser", "Duration", "Instant", "LocalDate", "LocalTime", "LocalDateTime", "ZonedDateTime", "ZoneId", "ZoneOffset"),
    *("OffsetTime", "OffsetDateTime", "Year", "YearMonth", "MonthDay", "Period"),
)
"""The classes of `java.time`, by the number with which `java.time.Ser` starts their data."""
_OFFSET_IN_SECONDS = 127
_zone_names = cache(available_timezones)


def time_value(block: bytes) -> date | time | timedelta | None:
    """Read the data of a `java.time.Ser`. Return None if its class is not supported."""
    stream = BytesIO(block)
    match name := TIME_CLASSES[_read(stream, "B")]:
        case "Duration" | "Instant":
            duration = timedelta(seconds=_read(stream, "q"), microseconds=_read(stream, "i") // 1000)
            return duration if name == "Duration" else EPOCH + duration
        case "LocalTime":
            return _read_time(stream)
        case "LocalDate":
            return date(*struct.unpack(">xibb", block))
        case "LocalDateTime" | "OffsetDateTime" | "ZonedDateTime":
            moment = datetime.combine(date(*(_read(stream, code) for code in "ibb")), _read_time(stream))
            if name == "LocalDateTime":
                return moment
            quarters = _read(stream, "b")
            offset = timedelta(seconds=_read(stream, "i") if quarters == _OFFSET_IN_SECONDS else quarters * 900)
            moment = moment.replace(tzinfo=timezone(offset))
            zoned = in_zone(moment, stream.read()[3:].decode("latin-1"))  # a zone's name follows its class and length
            return zoned if zoned.utcoffset() == offset else moment  # the sender may have other rules for the zone
    return None


def in_zone(moment: datetime, zone: str) -> datetime:
    """Return the same instant in the named zone, or unchanged if this machine does not know the zone."""
    if zone and zone in _zone_names():
        with suppress(OverflowError):
            return moment.astimezone(ZoneInfo(zone))
    return moment


def _read_time(stream: BytesIO) -> time:
    parts = [0, 0, 0, 0]
    for index, code in enumerate("bbbi"):
        parts[index] = _read(stream, code)
        if parts[index] < 0:  # Java inverts a part if only zeros would follow
            parts[index] = ~parts[index]
            break
    return time(parts[0], parts[1], parts[2], parts[3] // 1000)


def _read(stream: BytesIO, code: str) -> Any:
    return struct.unpack(f">{code}", stream.read(struct.calcsize(code)))[0]
