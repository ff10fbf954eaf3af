"""Leaves most providers' scenes to `.ci/run --full`."""

import pytest

from tests.acceptance.providers import IN_EVERY_CI_RUN, RESTRICTED
from tests.support.levels import ON_EVERY_VARIANT, matches


@pytest.hookimpl(tryfirst=True)  # before `-m` selects by marker
def pytest_collection_modifyitems(items):
    for item in items:
        if not matches(item.nodeid, ("acceptance/test_scenes.py::*",)):
            continue
        provider = item.callspec.params["provider"]
        if provider in RESTRICTED or not (provider in IN_EVERY_CI_RUN or matches(item.nodeid, ON_EVERY_VARIANT)):
            item.add_marker(pytest.mark.full)
