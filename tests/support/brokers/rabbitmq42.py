"""RabbitMQ 4.2 from conda-forge, as a single node or as a cluster. Needs `micromamba`, but not root.

`JMSCLIENT_TEST_RABBITMQ42_PREFIX` names another installation to run instead, such as that of `.ci/rabbitmq43.sh`.
"""

from __future__ import annotations

import os
import secrets
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.support import versions
from tests.support.brokers.launching import conda_prefix, free_port
from tests.support.brokers.rabbitmq import RabbitMQ

_ERLANG_OPTIONS = "+sbwt none +sbwtdcpu none +sbwtdio none -kernel inet_dist_use_interface {127,0,0,1}"


class RabbitMQ42(RabbitMQ):
    """One node. `plugins` are enabled, and `config` is appended to its rabbitmq.conf."""

    name = "rabbitmq42"
    dead_letter_queues = ("DLQ",)

    def __init__(self, folder: Path, *, plugins: Sequence[str] = (), config: str = "", schedulers: int = 2) -> None:
        super().__init__(folder)
        self.plugins = plugins
        self.config = config
        self.node_name = f"jmsclient{self.port}@localhost"
        self._schedulers = schedulers

    def prepare(self) -> None:
        self._prefix = Path(
            os.environ.get("JMSCLIENT_TEST_RABBITMQ42_PREFIX") or conda_prefix("rabbitmq-server", versions.RABBITMQ)
        )
        self.folder.mkdir(parents=True, exist_ok=True)
        self.configure(self.folder, plugin=",".join(self.plugins), more=self.config + "\n")

    def program(self, name: str) -> list[str]:
        return [str(self._prefix / ("bin" if name == "epmd" else "lib/rabbitmq/sbin") / name)]

    def environment(self) -> dict[str, str]:
        return {
            **super().environment(),
            "PATH": f"{self._prefix / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "LANG": "C.UTF-8",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"+S {self._schedulers}:{self._schedulers} {_ERLANG_OPTIONS}",
            "RABBITMQ_CTL_ERL_ARGS": f"+S 1:1 {_ERLANG_OPTIONS}",
        }

    def control(self, *arguments: str, program: str = "rabbitmqctl") -> str:
        """Run one of RabbitMQ's command-line tools against this node and return its output."""
        command = [*self.program(program), *arguments]
        done = subprocess.run(command, env=self.environment(), capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def store_declarations(self) -> None:
        """Do nothing: this version stores a declaration before it confirms it."""


class _ClusterNode(RabbitMQ42):
    """A node that uses its cluster's port mapper, so that stopping it leaves the other nodes reachable."""

    def join(self, mapper_port: int, cookie: str) -> None:
        self._mapper_port = mapper_port
        (self.folder / ".erlang.cookie").touch(0o600)
        self._write(".erlang.cookie", cookie)

    def start_mapper(self) -> None:
        """Do nothing: the cluster runs the port mapper."""


class RabbitMQCluster:
    """Several nodes on the loopback interface. Each of `nodes` can be killed, stopped, frozen and started again."""

    name = "rabbitmq-cluster"

    def __init__(self, folder: Path, nodes: int = 3, *, plugins: Sequence[str] = (), config: str = "") -> None:
        self.nodes = [_ClusterNode(folder / f"node{number}", plugins=plugins, schedulers=1) for number in range(nodes)]
        peers = [f"cluster_formation.classic_config.nodes.{number} = {node.node_name}" for number, node in enumerate(self.nodes, 1)]
        for node in self.nodes:
            node.config = "\n".join(["cluster_formation.peer_discovery_backend = classic_config", *peers, config])
        self._mapper_port = free_port()
        self._mapper: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"failover:({','.join(node.url for node in self.nodes)})"

    def prepare(self) -> None:
        cookie = secrets.token_hex(16)
        for node in self.nodes:
            node.prepare()
            node.join(self._mapper_port, cookie)

    def start(self) -> None:
        """Start all nodes together, because each waits for a majority."""
        self._mapper = self._mapper or self.nodes[0].new_mapper()
        for node in self.nodes:
            node.launch()
        for node in self.nodes:
            node.wait_until_ready()

    def stop(self) -> None:
        for node in self.nodes:
            node.kill()
        if self._mapper is not None:
            self._mapper.kill()
            self._mapper.wait(10)
            self._mapper = None
