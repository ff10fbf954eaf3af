"""Lets a child process import this checkout, even if the environment has another one installed."""

from __future__ import annotations

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def python_path(*folders: Path) -> str:
    """Return a PYTHONPATH with these folders, the library with its backends and tests, and then this process's PYTHONPATH."""
    inherited = filter(None, [os.environ.get("PYTHONPATH")])
    return os.pathsep.join(map(str, [*folders, ROOT, ROOT / "backends", *inherited]))
