"""The options `--since` and `--before`, which select messages by time."""

from __future__ import annotations

import re
import time
from datetime import datetime
from functools import partial

import click

_SECONDS_PER_UNIT = {"s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def parse_time(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
    """Parse an ISO date and time, or an age such as `2h`, into a Unix timestamp."""
    if text is None:
        return None
    if age_match := re.fullmatch(r"(\d+(?:\.\d+)?)([smhd])", text):
        return time.time() - float(age_match[1]) * _SECONDS_PER_UNIT[age_match[2]]
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError, OSError):
        raise click.BadParameter(
            f"{text!r}: expected a time such as 2030-01-31T02:30, or how long ago, such as 90m, 2h or 3d"
        ) from None


time_option = partial(click.option, metavar="TIME", callback=parse_time)
since_option = time_option("--since", help="Only messages that failed since TIME: 2030-01-31T02:30, or 2h.")
before_option = time_option("--before", help="Only messages that failed before TIME.")
