"""Builds suggested commands that work when pasted, and quotes their arguments so that pasting runs nothing else."""

from __future__ import annotations

import re
import shlex
import sys

from jmsclient.errors import printable

_PLAIN_ON_WINDOWS = re.compile(r"[\w:/.+=\\-]+", re.ASCII)
_FISH_SHELL_ESCAPE = re.compile(r"\\(?=[\\']|$)")
"""A backslash that fish would read as an escape even between single quotes."""
_EXPANDED_ON_WINDOWS = re.compile("[$!\u201c-\u201e]")
"""Characters that PowerShell, or cmd.exe with delayed expansion, interprets even between double quotes."""


_program = "jmsclient"


def set_program(program: str) -> None:
    """Set how users of this process start the command line, such as through Django's `manage.py`."""
    global _program
    _program = program


def command_line(arguments: str) -> str:
    """Return the command to suggest for these arguments, which must already be quoted."""
    return f"{_program} {arguments}"


def quote_argument(text: str, placeholder: str, *, windows: bool = sys.platform == "win32") -> str:
    """Quote `text` as one shell argument, or return `placeholder` if it cannot be quoted safely.

    Text with a backtick is refused too, because error messages enclose suggested commands in backticks.
    """
    if printable(text) != text or "`" in text or (windows and _EXPANDED_ON_WINDOWS.search(text)):
        return placeholder
    if not text:
        return '""'
    if not windows:
        return "\\\\".join(part and shlex.quote(part) for part in _FISH_SHELL_ESCAPE.split(text))
    if _PLAIN_ON_WINDOWS.fullmatch(text):
        return text
    # Escape each % outside the quotes, because cmd.exe expands %NAME% even between quotes.
    return "^%".join(part and _double_quoted(part) for part in text.split("%"))


def _double_quoted(text: str) -> str:
    """Enclose text in double quotes. Inner quotes are doubled, because cmd.exe does not recognize a backslash as an escape."""
    return '"' + re.sub(r'(\\+)(?="|$)', r"\1\1", text).replace('"', '""') + '"'
