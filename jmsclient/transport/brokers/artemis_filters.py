"""Translates a JMS selector into a filter of Artemis, which has its own names for the JMS headers.

A durable subscription stores the result, and is recognized by it. The text for a given selector must therefore never change.
"""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

from jmsclient.selector.pattern import compile_pattern

_DELIVERY_MODE: Final = "JMSDeliveryMode"
_HEADERS: Final = {
    "JMSMessageID": "AMQUserID",
    "JMSPriority": "AMQPriority",
    "JMSTimestamp": "AMQTimestamp",
    _DELIVERY_MODE: "AMQDurable",
}
"""A filter with the JMS names is accepted, but finds no value."""
_MODES: Final = {"PERSISTENT": "DURABLE", "NON_PERSISTENT": "NON_DURABLE"}
_MODE_LITERALS: Final = {f"'{mode}'": f"'{stored}'" for mode, stored in _MODES.items()}
_STRING: Final = r"'[^']*(?:''[^']*)*'"
_LIKE: Final = re.compile(rf"(?P<keyword>LIKE\s*)(?P<pattern>{_STRING})(?:\s*ESCAPE\s*(?P<escape>{_STRING}))?", re.IGNORECASE)
_TOKEN: Final = re.compile(rf"""{_LIKE.pattern}|{_STRING}|"[^"]*"|[\w$]+|.""", re.IGNORECASE | re.DOTALL)


def artemis_filter(selector: str | None) -> str:
    """Translate a valid selector for a subscription or a management operation. Everything but the headers keeps its text."""
    tokens = (match[0] for match in _TOKEN.finditer(selector or ""))
    parts = groupby(tokens, key=lambda token: token.upper() in ("AND", "OR"))
    return "".join(_translate_condition(list(part)) for _, part in parts)


def _translate_condition(tokens: list[str]) -> str:
    if _DELIVERY_MODE in tokens:
        tokens = [_translate_mode(token) for token in tokens]
    return "".join(_HEADERS.get(token, token) for token in tokens)


def _translate_mode(token: str) -> str:
    """Translate a value or a LIKE clause with which the delivery mode is compared."""
    like = _LIKE.fullmatch(token)
    if like is None:
        return _MODE_LITERALS.get(token, token)
    matches = compile_pattern(_unquoted(like["pattern"]), like["escape"] and _unquoted(like["escape"]))
    selected = [stored for mode, stored in _MODES.items() if matches(mode)]
    if selected == [stored for stored in _MODES.values() if matches(stored)]:
        return token
    pattern = "%" if len(selected) == len(_MODES) else "".join(selected)
    return f"{like['keyword']}'{pattern}'"


def _unquoted(literal: str) -> str:
    return literal[1:-1].replace("''", "'")
