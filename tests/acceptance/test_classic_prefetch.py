"""Runs two scenes through `openwire://` and Qpid JMS, because the single factory of Classic's JNDI never prefetches."""

import pytest

from tests.acceptance.providers import running
from tests.acceptance.runner import FAILED, Runner
from tests.acceptance.target import Target
from tests.support.brokers.classic import Classic
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ClassicOpenWire

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def url(request, tmp_path_factory):
    if request.param == "qpid":
        with running("classic", tmp_path_factory) as target:
            yield target.java_url
    else:
        for server in started(ClassicOpenWire, tmp_path_factory):
            yield f"{Classic.url.fget(server).replace('amqp', 'openwire', 1)}?classpath={server.jars}"


# Through Qpid JMS, a worker that stops just after its start can reorder the queue. The guide to Java clients states that limit.
@pytest.mark.parametrize(
    ("url", "occasion"),
    [("openwire", "when_the_pace_changes"), ("openwire", "across_restarts"), ("qpid", "when_the_pace_changes")],
    indirect=["url"],
)
def test_ending_a_prefetch_keeps_the_order(url, tmp_path, occasion):
    with Runner(Target(url=url, queues=("q.source", "q.output", "q.failed")), tmp_path) as runner:
        result = runner.run(f"read_ahead_keeps_the_order_{occasion}")
    assert (result.outcome != FAILED, result.detail) == (True, ""), result.log
