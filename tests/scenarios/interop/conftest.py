"""Fixtures for the tests with other clients."""

from tests.support.cli import jmsclient  # noqa: F401
