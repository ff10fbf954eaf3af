"""Pytest configuration of the documentation tests. Their shared helpers are in `tests/support/docs.py`."""

from __future__ import annotations
