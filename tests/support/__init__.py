"""Helpers, test servers and pytest hooks that test modules share."""

import pkgutil
import sys

# Show the compared values when an assertion in a helper fails. `make acceptance` uses some helpers without pytest.
if pytest := sys.modules.get("pytest"):
    pytest.register_assert_rewrite(*(f"{__name__}.{module.name}" for module in pkgutil.iter_modules(__path__)))
