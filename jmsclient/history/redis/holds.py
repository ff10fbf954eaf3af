"""Holds in Redis: one field per trigger in the loss mark, so that another emptying also deletes an operator's resume (TR-53.3)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from jmsclient.history.holds import HoldState
from jmsclient.history.redis.encoding import KeyLayout, milliseconds
from jmsclient.history.redis.loss import LossMarks
from jmsclient.history.redis.scripts import HOLD_SCRIPT


class RedisHoldStore:
    """A `HoldStore` in Redis.

    `run_on_mark(key, script, *arguments)` runs a script that begins with `mark.lua`, and `read_marks` returns the marks' fields.
    """

    def __init__(
        self, keys: KeyLayout, marks: LossMarks, run_on_mark: Callable[..., Any], read_marks: Callable[[], dict[bytes, bytes]]
    ) -> None:
        self._keys = keys
        self._marks = marks
        self._run_on_mark = run_on_mark
        self._read_marks = read_marks

    def generation(self, trigger: str) -> bytes | None:
        return self._marks[self._keys.mark(trigger)].generation

    def triggers(self) -> dict[str, bool]:
        prefix = f"h{self._keys.tag('')}".removesuffix("}").encode()
        return {
            unquote(field[len(prefix) : -1], errors="surrogatepass"): state == b"held"
            for field, state in self._read_marks().items()
            if field.startswith(prefix)
        }

    def update(self, trigger: str, known: bytes | None, history_ttl: float, *, resume: bool) -> HoldState:
        arguments = f"h{self._keys.tag(trigger)}", known or b"", milliseconds(history_ttl), int(resume)
        header, is_held = self._run_on_mark(self._keys.mark(trigger), HOLD_SCRIPT, *arguments)
        return HoldState(generation=header[-1], is_held=bool(is_held))
