"""The clusters and the faults that they undergo. Each scene leaves its cluster healthy."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import redis

import jmsclient
from tests.scenarios.chaos import postgresql
from tests.scenarios.chaos.chain import Chain, Result
from tests.scenarios.chaos.java_chain import JavaChain
from tests.scenarios.chaos.java_pairs import CorePair, OpenWirePair, kill_and_fail_back
from tests.scenarios.chaos.transaction_chain import TransactionChain
from tests.support.brokers.artemis_pair import ArtemisPair
from tests.support.brokers.rabbitmq42 import RabbitMQ42, RabbitMQCluster
from tests.support.redis_forms import redis_url_in_form
from tests.support.servers.redis import RedisServer
from tests.support.servers.redis_sentinel import SentinelGroup

IDLE_TIMEOUT = 5
"""Seconds after which a client detects a frozen broker."""
SHUTDOWN_TIMEOUT = 60


def kill_node(chain, cluster):
    """Kill the node that has all connections and leads all queues."""
    cluster.nodes[0].kill()
    chain.recover(partial(chain.accepts_sends, cluster.nodes[1].url))
    cluster.nodes[0].start()


def freeze_node(chain, cluster):
    cluster.nodes[0].send_signal(signal.SIGSTOP)
    chain.recover(partial(chain.accepts_sends, cluster.nodes[1].url))
    cluster.nodes[0].send_signal(signal.SIGCONT)


def restart_nodes(chain, cluster):
    for number, node in enumerate(cluster.nodes):
        node.stop(SHUTDOWN_TIMEOUT)
        chain.recover(partial(chain.accepts_sends, cluster.nodes[number - 1].url))
        node.start()
        chain.wait_for_work()


def restart_home_node(chain, cluster):
    """Restart the only node that has the classic queues. The second time, the workers are connected to another node."""
    home = cluster.nodes[0]
    for _ in range(2):
        home.stop(SHUTDOWN_TIMEOUT)
        home.start()
        chain.recover(partial(chain.accepts_sends, home.url))


def kill_primary(chain, pair):
    pair.primary.kill()
    _fail_over_and_back(chain, pair)


def freeze_primary(chain, pair):
    """Freeze the primary. It keeps its lock on the store, so no server is available until it continues."""
    pair.primary.send_signal(signal.SIGSTOP)
    time.sleep(2 * IDLE_TIMEOUT)
    pair.primary.send_signal(signal.SIGCONT)
    chain.recover(partial(chain.accepts_sends, pair.primary.url))


def restart_pair(chain, pair):
    pair.backup.stop(SHUTDOWN_TIMEOUT)
    pair.backup.start()
    pair.primary.stop(SHUTDOWN_TIMEOUT)
    _fail_over_and_back(chain, pair)


def _fail_over_and_back(chain, pair):
    chain.recover(partial(chain.accepts_sends, pair.backup.url))
    pair.primary.start()
    chain.recover(partial(chain.accepts_sends, pair.primary.url))


def switch_master(chain, group):
    with _replaced_master(chain, group):
        group.begin_failover()


def kill_master(chain, group):
    with _replaced_master(chain, group) as old:
        old.stop()
        chain.wait(lambda: group.master is not old, "Sentinel did not fail over")
        old.start()


def freeze_master(chain, group):
    with _replaced_master(chain, group) as old:
        old.pause()
        chain.wait(lambda: group.master is not old, "Sentinel did not fail over")
        old.resume()


@contextmanager
def _replaced_master(chain, group):
    chain.wait(group.is_healthy, "Sentinel has no replica to promote")
    old = group.master
    yield old
    chain.recover(lambda: group.master is not old and _has_replica(group.master))


def _has_replica(server):
    with suppress(redis.RedisError):
        return b"state=online" in server.execute("INFO", "replication")
    return False


CLUSTERS = {
    "rabbitmq": RabbitMQCluster,
    "artemis": ArtemisPair,
    "core": CorePair,
    "openwire": OpenWirePair,
    "redis": SentinelGroup,
    "postgresql": postgresql.PostgresqlPair,
}
SCENES = {
    "rabbitmq": {"kill": kill_node, "freeze": freeze_node, "rolling-restart": restart_nodes, "home-node": restart_home_node},
    "artemis": {"kill": kill_primary, "freeze": freeze_primary, "rolling-restart": restart_pair},
    "core": {"kill": kill_and_fail_back},
    "openwire": {"kill": kill_and_fail_back},
    "redis": {"planned": switch_master, "kill": kill_master, "freeze": freeze_master},
    "postgresql": {
        "crash": postgresql.crash,
        "outage": postgresql.outage,
        "silence": postgresql.silence_each_statement,
        "read-only": postgresql.route_to_standby,
        "promotion": postgresql.promote_standby,
    },
}


@contextmanager
def running(server) -> Iterator:
    server.prepare()
    try:
        server.start()
        yield server
    finally:
        server.stop()


def run_scene(scene, cluster, folder: Path, *, workers: int, warm_up: float, form: str = "full") -> Result:
    """Run the chain through one scene. A single server supplies the part that the cluster does not: the broker or the history.

    `form` is the form in which a Sentinel group stores completed ids.
    """
    with ExitStack() as stack:
        chain_class = Chain
        if isinstance(cluster, postgresql.PostgresqlPair):
            url, history = f"embedded:{scene.__name__}?store={folder / scene.__name__}.db&attach=yes", cluster.url
            stack.enter_context(jmsclient.connect(url))  # this process holds the store, and the workers attach to it
            chain_class = TransactionChain
        elif isinstance(cluster, SentinelGroup):
            url = stack.enter_context(running(RabbitMQ42(folder / f"{scene.__name__}-{form}", schedulers=1))).url
            history = redis_url_in_form(f"{cluster.url}?confirm=replicas(1)", form)
        else:
            if isinstance(cluster, CorePair | OpenWirePair):
                url, chain_class = cluster.url, partial(JavaChain, triggers=cluster.triggers)
            else:
                options = f"?idle_timeout={IDLE_TIMEOUT}" + ("&declare=classic" if scene is restart_home_node else "")
                url = f"failover:({','.join(node.url + options for node in cluster.nodes)})"
            server = RedisServer(folder)
            stack.callback(server.stop)
            history = server.url
        chain = stack.enter_context(chain_class(folder, url, history, workers))
        time.sleep(warm_up)
        scene(chain, cluster)
        return chain.finish()
