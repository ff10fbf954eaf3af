"""The pytest plugin, which provides the `jms` fixture and the `--jms-url` option.

pytest loads this module in every environment that has jmsclient installed. It is outside the package because importing any part of
the package imports all of it. That import is deferred until a test requests the fixture.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from jmsclient.testing import Jms


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("jmsclient").addoption(
        "--jms-url",
        metavar="URL",
        help="run tests that use the jms fixture on this broker, such as amqp://user:password@host; each test gets its own queues",
    )


@pytest.fixture
def jms(request: pytest.FixtureRequest) -> Iterator[Jms]:
    """Run workers against a broker, a history and a clock that are private to this test. See `jmsclient.testing.Jms`."""
    from jmsclient.testing import Jms

    if "transactional_db" in request.fixturenames:  # pytest-django must flush its database after the workers have stopped
        request.getfixturevalue("transactional_db")
    with Jms(request.config.getoption("--jms-url")) as jms:
        yield jms
