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

_fixtures: dict[object, Jms] = {}  # by test


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("jmsclient").addoption(
        "--jms-url",
        metavar="URL",
        help="run tests that use the jms fixture on this broker, such as amqp://user:password@host; each test gets its own queues",
    )


@pytest.fixture
def jms(request: pytest.FixtureRequest) -> Iterator[Jms]:
    """Run workers against a broker, a history and a clock that are private to this test. See `jmsclient.testing.Jms`."""
    from jmsclient.testing.fixture.jms import Jms, failures_of

    if "transactional_db" in request.fixturenames:  # pytest-django must flush its database after the workers have stopped
        request.getfixturevalue("transactional_db")
    with Jms(request.config.getoption("--jms-url")) as jms:
        _fixtures[request.node] = jms
        failures_of(jms).is_enabled = False  # until the test's function has passed
        yield jms
        del _fixtures[request.node]


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fail a test whose function has passed, if an assertion has failed in a handler. At teardown, that would count as an error."""
    __tracebackhide__ = True
    if (jms := _fixtures.get(item)) is not None:
        from jmsclient.testing.fixture.jms import failures_of

        failures_of(jms).is_enabled = True
        failures_of(jms).check()
