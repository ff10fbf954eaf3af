"""The command line as a user has it: a process of its own, in a folder of its own."""

from __future__ import annotations

from tests.support.cli import jmsclient  # noqa: F401
