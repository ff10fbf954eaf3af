"""Gives each test brokers and histories that hold nothing of an earlier test.

The in-memory brokers and histories that a test opens end with it. A server is reset after each test that used it instead, because
its start takes seconds. Each test process has its own servers, and runs one test at a time. A server that an environment variable
names may hold somebody's data, so it is never reset.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator, Iterator

import pytest

from jmsclient.history.sweeper import Sweeper
from jmsclient_embedded import registry
from jmsclient_embedded.broker.core import Broker
from tests.support.embedded.shutdown import close_broker

_resets: dict[str, Callable[[], object]] = {}
"""The reset of each running server, by the name of its fixture."""
_requested_with: dict[str, set[str]] = {}
"""For each fixture that outlives a test, the fixtures that it may have requested. pytest tells only the first test about those."""


def reset_after_each_test(request: pytest.FixtureRequest, reset: Callable[[], object]) -> None:
    """Call `reset` after each test that uses the fixture of this request, also through another fixture."""
    name = str(request.fixturename)
    _resets[name] = reset
    request.addfinalizer(lambda: _resets.pop(name))


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    value = yield
    if request.scope != "function":
        _requested_with[str(request.fixturename)] = _used_fixtures(request)
    return value


@pytest.fixture(autouse=True)
def _own_brokers_and_histories(request: pytest.FixtureRequest) -> Iterator[None]:
    earlier = {*_in_memory_brokers(), *_sweepers()}
    yield
    for broker in _in_memory_brokers() - earlier:
        close_broker(broker)
    for sweeper in _sweepers() - earlier:
        sweeper.close()
    for name in sorted(_used_fixtures(request) & _resets.keys()):
        _resets[name]()


def _in_memory_brokers() -> set[Broker]:
    """Return the brokers that would keep their names and queues until the process ends."""
    return {broker for broker in list(registry._brokers.values()) if broker.store is None}


def _sweepers() -> set[Sweeper]:
    """Return the sweepers of the open histories, which would run until their history is collected."""
    arguments = (argument for thread in threading.enumerate() for argument in getattr(thread, "_args", ()))
    return {argument for argument in arguments if isinstance(argument, Sweeper)}


def _used_fixtures(request: pytest.FixtureRequest) -> set[str]:
    return set(request.fixturenames).union(*(_requested_with.get(name, ()) for name in request.fixturenames))
