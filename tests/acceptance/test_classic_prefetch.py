"""Runs two scenes through `openwire://`, because the single factory of Classic's JNDI never prefetches."""

import pytest

from tests.acceptance.runner import FAILED, Runner
from tests.acceptance.target import Target
from tests.support.brokers.classic import Classic
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ClassicOpenWire

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    yield from started(ClassicOpenWire, tmp_path_factory)


@pytest.mark.parametrize("occasion", ["when_the_pace_changes", "across_restarts"])
def test_ending_a_prefetch_keeps_the_order(server, tmp_path, occasion):
    url = f"{Classic.url.fget(server).replace('amqp', 'openwire', 1)}?classpath={server.jars}"
    with Runner(Target(url=url, queues=("q.source", "q.output", "q.failed")), tmp_path) as runner:
        outcome, detail, log = runner.run(f"read_ahead_keeps_the_order_{occasion}")
    assert (outcome != FAILED, detail) == (True, ""), log
