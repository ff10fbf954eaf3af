"""Leaves most providers' scenes to `.ci/run --full`."""

import pytest

from tests.acceptance.providers import IN_EVERY_CI_RUN
from tests.support.levels import ON_EVERY_VARIANT, matches


@pytest.hookimpl(tryfirst=True)  # before `-m` selects by marker
def pytest_collection_modifyitems(items):
    for item in items:
        is_scene = matches(item.nodeid, ("acceptance/test_scenes.py::*",))
        if is_scene and item.callspec.params["provider"] not in IN_EVERY_CI_RUN and not matches(item.nodeid, ON_EVERY_VARIANT):
            item.add_marker(pytest.mark.full)
