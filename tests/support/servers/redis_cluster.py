"""Starts a Redis Cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.environment import free_port
from tests.support.isolation import reset_after_each_test
from tests.support.servers.redis import RedisServer, retry_until


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[RedisServer]]:
    """Yield the three nodes of a running cluster, which each test finds empty."""
    folder = tmp_path_factory.mktemp("cluster")
    with ExitStack() as running:
        nodes = []
        bus_ports = [free_port() for _ in range(3)]  # the default, a node's port plus 10,000, may be in use
        for bus_port in bus_ports:
            node = RedisServer(folder, "--cluster-enabled", "yes", "--cluster-port", str(bus_port))
            running.callback(node.stop)
            nodes.append(node)
        for number, node in enumerate(nodes):
            first, last = 16384 * number // 3, 16384 * (number + 1) // 3 - 1
            node.execute("CLUSTER", "ADDSLOTSRANGE", first, last)
            node.execute("CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for node in nodes[1:]:
            node.execute("CLUSTER", "MEET", "127.0.0.1", nodes[0].port, bus_ports[0])
        for node in nodes:
            retry_until(
                lambda node=node: (
                    b"cluster_state:ok" in node.execute("CLUSTER", "INFO") and node.execute("CLUSTER", "COUNTKEYSINSLOT", 0) == 0
                )
            )
            retry_until(lambda node=node: node.execute("CLUSTER", "NODES").count(b"connected") == 3)
        reset_after_each_test(request, lambda: [node.reset() for node in nodes])
        yield nodes


def cluster_url(nodes: list[RedisServer]) -> str:
    return f"redis+cluster://{','.join(f'127.0.0.1:{node.port}' for node in nodes)}"
