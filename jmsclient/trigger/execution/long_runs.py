"""Finds the current source line of long-running handlers from the stacks of their threads and tasks.

Any thread can take this snapshot. Handler calls record nothing for it.

Rules: OP-9.
"""

from __future__ import annotations

import faulthandler
import os
import re
import sys
import sysconfig
import tempfile
import traceback
from asyncio import Task
from collections.abc import Iterable, Iterator
from traceback import FrameSummary
from types import FrameType
from typing import Any

from jmsclient.system.fork import awaited
from jmsclient.trigger.execution.batch import WorkBatch
from jmsclient.trigger.state.work_item import WorkItem

_HANDLERS = os.path.join(os.path.dirname(__file__), "executor.py")
_LIBRARY = os.path.join(os.path.dirname(os.path.dirname(os.path.dirname(__file__))), "")
_INSTALLED = (_LIBRARY, sysconfig.get_path("stdlib"), sysconfig.get_path("purelib"))
_THREAD = re.compile(r"^(?:Current thread|Thread) (0x[0-9a-f]+)", re.MULTILINE)
_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*?)\r?$', re.MULTILINE)
_ESCAPE = re.compile(r"\\(?:x[0-9a-f]{2}|u[0-9a-f]{4}|U000[0-9a-f]{5})")


def places_of_handlers(tasks: Iterable[Task[None]]) -> dict[WorkItem, str]:
    """For each message that a handler has now, on any thread or in one of these tasks: the function, file and line it is in."""
    threads = [[frame for frame, _ in traceback.walk_stack(top)][::-1] for top in sys._current_frames().values()]
    places = {}
    for stack in (*(list(_awaiting(task.get_coro())) for task in tasks), *threads):  # a thread knows more of a task that blocks
        for depth, frame in enumerate(stack):
            if frame.f_code.co_filename == _HANDLERS:
                called = frame.f_locals.get("work")
                for work in called.works if isinstance(called, WorkBatch) else [called] if isinstance(called, WorkItem) else []:
                    places[work] = _place(stack[depth:])
    return places


def thread_stacks() -> dict[int, list[FrameSummary]]:
    """Return the stacks of the 100 newest threads by their ids, outermost frame first; none without a temporary directory.

    `faulthandler` writes them without running Python code. A walk over `sys._current_frames()` can start the garbage collector,
    whose finalizers let the observed thread run and free the frame that is being read.
    """
    try:
        with tempfile.TemporaryFile() as file:
            faulthandler.dump_traceback(file, all_threads=True)
            file.seek(0)
            dump = _ESCAPE.sub(lambda escape: chr(int(escape[0][2:], 16)), file.read().decode("ascii", "replace"))
    except OSError:
        return {}
    _, *threads = _THREAD.split(dump)
    return {
        int(ident, 16): [FrameSummary(path, int(line), name, lookup_line=False) for path, line, name in _FRAME.findall(stack)][::-1]
        for ident, stack in zip(threads[::2], threads[1::2], strict=True)
    }


def _awaiting(coroutine: Any) -> Iterator[FrameType]:
    while (frame := getattr(coroutine, "cr_frame", None) or getattr(coroutine, "gi_frame", None)) is not None:
        yield frame
        driven_by_hand = frame.f_code is awaited.__code__
        coroutine = frame.f_locals.get("called") if driven_by_hand else getattr(coroutine, "cr_await", None)


def _place(stack: list[FrameType]) -> str:
    """The innermost frame of the application's own code; where all code is installed, the handler's."""
    own = [frame for frame in stack if not frame.f_code.co_filename.startswith(_INSTALLED)]
    frame = own[-1] if own else next((one for one in stack if not one.f_code.co_filename.startswith(_LIBRARY)), stack[-1])
    return f"{frame.f_code.co_name}() at {os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
