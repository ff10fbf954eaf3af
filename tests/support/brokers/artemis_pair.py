"""An Artemis primary and its backup on a shared store. Only the active broker listens."""

from __future__ import annotations

from pathlib import Path

from tests.support.brokers.artemis import Artemis

_HIGH_AVAILABILITY = """\
  <connectors>
   <connector name="own">tcp://127.0.0.1:{own}</connector><connector name="other">tcp://127.0.0.1:{other}</connector>
  </connectors>
  <cluster-user>cluster</cluster-user><cluster-password>cluster-secret</cluster-password>
  <cluster-connections><cluster-connection name="pair">
   <connector-ref>own</connector-ref><static-connectors><connector-ref>other</connector-ref></static-connectors>
  </cluster-connection></cluster-connections>
  <ha-policy><shared-store><{role}><failover-on-shutdown>true</failover-on-shutdown></{role}></shared-store></ha-policy>
 </core>"""


class _Backup(Artemis):
    def ready(self) -> bool:
        return self.logged("AMQ221031")  # "backup announced"


class ArtemisPair:
    name = "artemis-pair"

    def __init__(self, folder: Path) -> None:
        self._store = folder / "store"
        self.primary = Artemis(folder / "primary")
        self.backup = _Backup(folder / "backup")
        self.nodes = [self.primary, self.backup]

    @property
    def url(self) -> str:
        return f"failover:({self.primary.url},{self.backup.url})"

    def prepare(self) -> None:
        for role, node, other in (("primary", self.primary, self.backup), ("backup", self.backup, self.primary)):
            node.prepare()
            high_availability = _HIGH_AVAILABILITY.format(role=role, own=node.port, other=other.port)
            node.edit_settings({">data/": f">{self._store}/", " </core>": high_availability})

    def start(self) -> None:
        self.primary.start()
        self.backup.start()

    def stop(self) -> None:
        self.backup.kill()
        self.primary.kill()
