"""Describes the validation errors of pydantic and msgspec briefly, and without the values that they quote from a body."""

from __future__ import annotations

import re
from typing import Any, Final

from jmsclient.errors import printable
from jmsclient.message.annotations import is_from_library

MAX_PROBLEMS: Final = 10
_MAX_CAUSES = 10
_OMITTED = re.compile(
    r"\[line -?\d+]: |(?<=Input tag) '.*'(?= found using)|(?<=valid UUID), .*"  # pydantic
    r"|(?:(?<=^Invalid value)|(?<=^Invalid enum value)) (?:.*(?= - at `[^'\"]*$)|.*)",  # msgspec
    re.DOTALL,
)


def describe_validation(error: Any) -> str | None:
    """Describe a validation error, or the one that led to this error. Return None if there is none."""
    for _ in range(_MAX_CAUSES):
        if is_from_library(type(error), "msgspec", "DecodeError"):
            return printable(_OMITTED.sub("", str(error)), 500)
        if is_from_library(type(error), "pydantic_core", "ValidationError"):
            problems = error.errors(include_url=False, include_context=False)
            rest = f"; and {len(problems) - MAX_PROBLEMS:,} more" if len(problems) > MAX_PROBLEMS else ""
            return printable("; ".join(map(_describe_problem, problems[:MAX_PROBLEMS])), 1500) + rest
        if (error := error.__cause__ or (None if error.__suppress_context__ else error.__context__)) is None:
            break
    return None


def _describe_problem(problem: dict[str, Any]) -> str:
    text = _OMITTED.sub("", problem["msg"])
    value = problem["input"]
    if problem["type"] in ("value_error", "assertion_error"):  # the text is from a validator of the application
        for quoted in map(str, list(value.values())[:100] if isinstance(value, dict) else [value]):
            text = text.replace(quoted, "…") if len(quoted) > 2 else text  # a shorter value would match by chance
    return f"field {printable('.'.join(map(str, problem['loc'])), 200)!r}: {text}"
