"""Runs the two scans of the whole source outside any test's time limit.

A process parses the source once for `source_trees`, and once when Hypothesis first collects constants for its examples. On a busy
machine, either scan could use up the limit of the test that happens to come first.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import suppress
from functools import cache
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.source import source_trees


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before pytest-timeout starts its timer
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    _scan_for(item.path)
    return (yield)


@cache
def _scan_for(test_file: Path) -> None:
    text = test_file.read_text(encoding="utf-8")
    if "source_trees" in text:
        with suppress(SyntaxError):  # the test reports it
            source_trees()
    if "from hypothesis" in text:
        _prepare_hypothesis()


@cache
def _prepare_hypothesis() -> None:
    """Draw enough values that Hypothesis uses a constant of the source for one of them, and builds its Unicode tables."""

    @settings(max_examples=5)
    @given(st.lists(st.integers(), min_size=50, max_size=50), st.text())
    def draw(numbers: list[int], text: str) -> None:
        pass

    draw()
