"""Provides the `jmsclient` fixture, which runs the command in a separate process and a temporary folder."""

from __future__ import annotations

from tests.support.cli import jmsclient  # noqa: F401
