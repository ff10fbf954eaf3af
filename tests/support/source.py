"""The library's source code, for the tests that check all of it. A test process reads and parses it once."""

from __future__ import annotations

import ast
import gc
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@cache
def source_texts() -> dict[str, str]:
    """Return the text of each module by its path, such as `jmsclient/clock.py`."""
    paths = [*(ROOT / "jmsclient").rglob("*.py"), *(ROOT / "backends").rglob("*.py"), *ROOT.glob("jmsclient_*.py")]
    return {path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8") for path in sorted(paths)}


@cache
def source_trees() -> dict[str, ast.Module]:
    """Return the syntax tree of each module by its path.

    The trees are kept from the garbage collector, which would otherwise scan their million nodes for the rest of the run.
    """
    gc.collect()
    gc.disable()
    try:
        return {path: ast.parse(text) for path, text in source_texts().items()}
    finally:
        gc.freeze()
        gc.enable()
