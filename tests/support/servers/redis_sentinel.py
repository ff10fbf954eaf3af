"""A Redis master and its replica, monitored by Sentinels."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path

import redis

from tests.support.brokers.launching import die_with_parent, need
from tests.support.servers.redis import RedisServer, free_port, retry_until

SERVICE = "shop"


class SentinelGroup:
    name = "redis-sentinel"

    def __init__(self, folder: Path, sentinels: int = 3, config: str = "") -> None:
        self._folder = folder
        self._config = config
        self._running = ExitStack()
        self._ports = [free_port() for _ in range(sentinels)]
        self.url = f"redis+sentinel://{','.join(f'127.0.0.1:{port}' for port in self._ports)}/{SERVICE}/0"
        self.clients = [redis.Redis("127.0.0.1", port, protocol=2) for port in self._ports]
        self.servers: list[RedisServer] = []
        self.sentinels: list[subprocess.Popen[bytes]] = []

    def prepare(self) -> None:
        need("redis-server")

    def start(self) -> None:
        for _ in range(2):
            self.servers.append(RedisServer(self._folder, "--repl-diskless-sync-delay", "0"))
            self._running.callback(self.servers[-1].stop)
        master, replica = self.servers
        replica.execute("REPLICAOF", "127.0.0.1", master.port)
        retry_until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))
        for port, client in zip(self._ports, self.clients, strict=True):
            file = self._folder / f"sentinel-{port}.conf"
            file.write_text(
                f"port {port}\nbind 127.0.0.1\ndir {self._folder}\nlogfile sentinel-{port}.log\n"
                f"sentinel monitor {SERVICE} 127.0.0.1 {master.port} {len(self._ports) // 2 + 1}\n"
                f"sentinel down-after-milliseconds {SERVICE} 2000\nsentinel failover-timeout {SERVICE} 5000\n{self._config}\n"
            )
            self.sentinels.append(
                self._running.enter_context(subprocess.Popen([*die_with_parent(), "redis-server", file, "--sentinel"]))
            )
            self._running.callback(self.sentinels[-1].kill)
            self._running.callback(client.close)
        retry_until(self.is_healthy)

    def stop(self) -> None:
        self._running.close()

    def is_healthy(self) -> bool:
        """Return whether every Sentinel knows its peers and a replica that it could promote."""
        return all(
            client.sentinel_masters()[SERVICE]["num-other-sentinels"] == len(self.clients) - 1
            and any(
                replica["flags"] == "slave" and replica["master-link-status"] == "ok" for replica in client.sentinel_slaves(SERVICE)
            )
            for client in self.clients
        )

    @property
    def master(self) -> RedisServer:
        port = self.clients[-1].sentinel_masters()[SERVICE]["port"]
        return next(server for server in self.servers if server.port == port)

    def begin_failover(self) -> None:
        retry_until(lambda: self.clients[-1].execute_command("SENTINEL", "FAILOVER", SERVICE))
