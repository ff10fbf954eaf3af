"""Short scenes for each cluster. `make chaos` runs all scenes and also checks the recovery times."""

import pytest

from tests.scenarios.chaos import postgresql
from tests.scenarios.chaos.java_pairs import kill_and_fail_back
from tests.scenarios.chaos.scenes import CLUSTERS, run_scene, running, switch_master
from tests.support.brokers.launching import NotAvailable
from tests.support.environment import unavailable


def lose_first_node(chain, cluster):
    """Kill the active node. It is not restarted, because that takes longer than the failover."""
    cluster.nodes[0].kill()
    chain.recover(lambda: chain.accepts_sends(cluster.nodes[1].url))


@pytest.mark.real
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("kind", "scene"),
    [
        ("rabbitmq", lose_first_node),
        ("artemis", lose_first_node),
        pytest.param("core", kill_and_fail_back, marks=pytest.mark.full),
        pytest.param("openwire", kill_and_fail_back, marks=pytest.mark.full),
        ("redis", switch_master),
        ("postgresql", postgresql.route_to_standby),
        ("postgresql", postgresql.promote_standby),
    ],
)
def test_every_order_is_handled_once_despite_cluster_faults(tmp_path, kind, scene):
    try:
        with running(CLUSTERS[kind](tmp_path)) as cluster:
            result = run_scene(scene, cluster, tmp_path, workers=2, warm_up=0, form="switching")
    except NotAvailable as reason:
        unavailable(str(reason))
    assert result.clean, result
