"""Fixtures for the tests of a trigger's sends."""

from tests.support.trigger.handlers import release  # noqa: F401
from tests.support.trigger.publishing import shop  # noqa: F401
