"""Two active Artemis nodes with size limits, accessed over the core protocol.

A node forwards a new message only if the other node has a consumer for it. As by default, it never moves the message later.
"""

from __future__ import annotations

from pathlib import Path

from tests.support.brokers.jms_providers import ArtemisCore
from tests.support.waiting import wait_until

MARKERS = "markers"
"""A queue on both nodes, with which a test can find out whether they forward messages."""
_CLUSTER = """\
  <connectors>
   <connector name="own">tcp://127.0.0.1:{own}</connector><connector name="other">tcp://127.0.0.1:{other}</connector>
  </connectors>
  <cluster-user>cluster</cluster-user><cluster-password>cluster-secret</cluster-password>
  <cluster-connections><cluster-connection name="both">
   <connector-ref>own</connector-ref><message-load-balancing>ON_DEMAND</message-load-balancing><max-hops>1</max-hops>
   <static-connectors><connector-ref>other</connector-ref></static-connectors>
  </cluster-connection></cluster-connections>
"""
_LIMITS = """\
   <address-setting match="q.#">
    <max-size-bytes>2000000</max-size-bytes><address-full-policy>BLOCK</address-full-policy>
   </address-setting>
"""
_QUEUES = "".join(
    f'<address name="{name}"><anycast><queue name="{name}"/></anycast></address>'
    for name in ("q.source", "q.output", "q.failed", MARKERS)
)


class ArtemisCluster:
    name = "cluster"

    def __init__(self, folder: Path) -> None:
        self.nodes = [ArtemisCore(folder / "one"), ArtemisCore(folder / "two")]

    @property
    def url(self) -> str:
        return self.nodes[0].url

    def prepare(self) -> None:
        for node, other in (self.nodes, reversed(self.nodes)):
            node.prepare()
            cluster = _CLUSTER.format(own=node.port, other=other.port)
            additions = {"</core>": cluster, "</address-settings>": _LIMITS, "</addresses>": _QUEUES}
            node.edit_settings({end: addition + end for end, addition in additions.items()})

    def start(self) -> None:
        for node in self.nodes:
            node.launch()
        for node in self.nodes:
            node.wait_until_ready()
        wait_until(lambda: all(node.logged("AMQ221027") for node in self.nodes), message="The nodes' bridges are not connected.")

    def stop(self) -> None:
        for node in self.nodes:
            node.kill()
