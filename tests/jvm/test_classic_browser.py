"""Counting a queue on ActiveMQ Classic does not download its backlog."""

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ClassicOpenWire

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(300)]
COUNT = """
for _ in range(30):
    connection.send(QUEUE, os.urandom(1_000_000))
bytes_read = lambda: int(open("/proc/self/io").read().split()[1])
before = bytes_read()
assert connection.administration.statistics(QUEUE).messages_at_least
connection.close()
print(bytes_read() - before)
"""


@pytest.fixture
def broker(tmp_path_factory):
    yield from started(ClassicOpenWire, tmp_path_factory)


def test_depth_reads_only_the_head_of_the_queue(broker, tmp_path):
    assert int(Deployment(broker.url, tmp_path).script(COUNT)) < 15_000_000
