"""Marks the scenes that only the full or the weekly run plays."""

import pytest

from tests.acceptance.selection import level_of
from tests.support.levels import matches

MARKERS = {"plain": (), "full": ("full",), "weekly": ("full", "weekly")}


@pytest.hookimpl(tryfirst=True)  # before `-m` selects by marker
def pytest_collection_modifyitems(items):
    for item in items:
        if matches(item.nodeid, ("acceptance/test_scenes.py::*",)):
            for marker in MARKERS[level_of(item.callspec.params["provider"], item.callspec.params["scene"])]:
                item.add_marker(marker)
