"""Tells whether a loop that drops its iterator has ended normally or by an exception (IF-39).

Python does not tell an iterator why it is dropped, and hides the exception from it. So this module, and no other, reads the
instruction that CPython is executing. Anything that it does not recognize counts as an exception, which only causes a redelivery.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from inspect import CO_GENERATOR
from itertools import pairwise
from opcode import opname
from types import CodeType, FrameType
from typing import NamedTuple

_LOOP_EXITS = ("POP_TOP", "POP_ITER", "END_FOR")
"""The instructions with which `break`, `return` and the end of a loop drop the iterator. None of them can raise."""
_PAUSES = ("YIELD_VALUE", "RESUME")


class _Caller(NamedTuple):
    code: CodeType
    offset: int
    references: int
    """The number of references to the caller's frame. The traceback of an exception that passes through it adds one."""

    @property
    def instruction(self) -> str:
        return opname[self.code.co_code[self.offset]]

    @property
    def is_generator(self) -> bool:
        return bool(self.code.co_flags & CO_GENERATOR)


def _callers() -> Iterator[_Caller]:
    """Yield the callers of the iterator's method, from the innermost outwards."""
    frame: FrameType | None = sys._getframe(2).f_back
    while frame is not None:
        offset = frame.f_lasti
        while offset > 0 and opname[frame.f_code.co_code[offset]] == "CACHE":  # during a call, it may point behind the instruction
            offset -= 2
        yield _Caller(frame.f_code, offset, sys.getrefcount(frame))
        frame = frame.f_back


class LoopStart:
    """Where a loop took its first step. The iterator's own methods must create this object and call it, directly."""

    def __init__(self) -> None:
        self._callers = callers = list(_callers())
        if sys.version_info[:2] == (3, 12):  # a generator expression that has been closed still refers to its caller
            for index, (inner, caller) in enumerate(pairwise(callers), 1):
                callers[index] = caller._replace(references=caller.references + (inner.code.co_name == "<genexpr>"))

    def has_ended_normally(self) -> bool:
        """Return whether the code that is dropping the iterator does so without an exception."""
        may_have_failed = False
        for caller in _callers():
            if caller.is_generator and caller.instruction in _PAUSES:  # it is being closed, so the loop over it decides
                continue
            if caller.is_generator and caller.instruction == "RERAISE":  # it fails, or is being closed inside a `try`
                may_have_failed = True
                continue
            if caller.instruction in _LOOP_EXITS:
                return any(start.code is caller.code for start in self._callers)
            # `islice`, `next` and a function that returns drop the iterator within the instruction that began the loop.
            return not may_have_failed and caller in self._callers
        return False
