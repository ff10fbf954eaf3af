"""Gives every run the same order of tests and the same random input, unless JMSCLIENT_TEST_SEED names another seed.

`pyproject.toml` loads this plugin, so that it also applies to the child runs of pytest that have no `conftest.py`. pytest-randomly
seeds the module `random` before each test, so a test draws its own seed from that module. `conftest.py` seeds Hypothesis.
"""

from __future__ import annotations

import os

import pytest

VARIABLE = "JMSCLIENT_TEST_SEED"
FIXED_SEED = 0
SEED = int(os.environ.get(VARIABLE) or FIXED_SEED)


@pytest.hookimpl(tryfirst=True)  # before pytest-randomly draws a seed
def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("randomly_seed", None) == "default":
        config.option.randomly_seed = SEED


def seeds(count: int) -> range:
    """Return this run's seeds for a test that is parametrized by its seed."""
    return range(SEED, SEED + count)
