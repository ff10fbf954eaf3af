"""Tells whether a number in a step's name may count through a list, so that the name can stand for other work in each run.

Rules: TR-87.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

from jmsclient.history.steps import MAX_STEPS

LOW_POSITION = 32
"""The highest number that counts as a position however few steps the run has."""
_NUMBER = re.compile(r"\d+")
_SEPARATE_NUMBER = re.compile(r"(?<![^\W_])\d+(?![^\W_])")
_TIME = r"[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:[+-]\d\d:\d\d)?"
_ISO_DATE = rf"(?<!\d)(?:19|20)\d\d-(?:0[1-9]|1[0-2])(?:-(?:0[1-9]|[12]\d|3[01])(?:{_TIME})?)?(?!\d)"
_UUID = r"[\da-fA-F]{8}(?:-[\da-fA-F]{4}){3}-[\da-fA-F]{12}"
_DATE_OR_UUID = re.compile(f"{_UUID}|{_ISO_DATE}")


@lru_cache(maxsize=2 * MAX_STEPS)
def is_numbered(name: str) -> bool:
    """Return whether the name could be a position in some run, so that the step's arguments must be recorded."""
    return min(map(int, _NUMBER.findall(_without_identities(name))), default=MAX_STEPS + 1) <= MAX_STEPS


def could_be_position(name: str, asked_count: int, recorded: Iterable[str] = ()) -> bool:
    """Return whether the name could be a position in a run that has asked for `asked_count` steps.

    `recorded` has the names of the message's steps.
    """
    limit = max(LOW_POSITION, asked_count)
    name = _without_identities(name)
    if any(int(number) <= limit for number in _SEPARATE_NUMBER.findall(name)):
        return True
    words, numbers = _NUMBER.split(name), _NUMBER.findall(name)
    ends_in_zero = bool(numbers) and not words[-1] and int(numbers[-1]) == 0
    siblings = (_NUMBER.findall(other) for other in map(_without_identities, recorded) if _NUMBER.split(other) == words)
    differing = (int(own) for sibling in siblings for own, other in zip(numbers, sibling, strict=True) if own != other)
    return ends_in_zero or any(number <= limit for number in differing)


def _without_identities(name: str) -> str:
    return _DATE_OR_UUID.sub("#", name) if "-" in name else name
