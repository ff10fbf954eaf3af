"""The entry point for `jvm:` URLs and the vendors' short URLs. It imports JPype on demand, because the extra may be missing."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from jmsclient.transport.contract import Backend, Endpoint, Transport, TransportListener
from jmsclient.transport.probe import ProbeReport, ProbeRequest
from jmsclient_jvm.requirements import listing_missing_requirements


class JvmBackend(Backend):
    """Connects to any JMS provider through its Java client."""

    schemes = ("jvm", "artemis", "openwire", "ibmmq", "t3", "t3s", "nsp", "nsps", "nhp", "nhps", "ems", "emss")

    def connect(self, endpoint: Endpoint, listener: TransportListener, *, deadline: float | None) -> Transport:
        with listing_missing_requirements(endpoint):
            from jmsclient_jvm.transport import JvmTransport

            return JvmTransport(endpoint, listener, deadline)

    def probe(self, endpoint: Endpoint, request: ProbeRequest) -> ProbeReport:
        with listing_missing_requirements(endpoint):
            from jmsclient_jvm.probe import probe

            return probe(endpoint, request)

    def download_client(self, name: str, folder: Path, *, repository: str | None, on_progress: Callable[[str], None]) -> None:
        from jmsclient_jvm.download import download_client

        download_client(name, folder, repository, on_progress)
