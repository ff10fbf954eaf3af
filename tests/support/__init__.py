"""Helpers, test servers and pytest hooks that test modules share."""

import pkgutil

import pytest

# Show the compared values when an assertion in a helper fails.
pytest.register_assert_rewrite(*(f"{__name__}.{module.name}" for module in pkgutil.iter_modules(__path__)))
