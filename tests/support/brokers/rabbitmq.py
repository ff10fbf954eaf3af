"""Runs the distribution's RabbitMQ with the AMQP 1.0 plugin, as a private node with its own port mapper."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.support.brokers.launching import Broker, NotAvailable, die_with_parent, free_port, listening, need


class RabbitMQ(Broker):
    name = "rabbitmq"

    def prepare(self) -> None:
        front = need("rabbitmq-server")
        # The wrapper script switches user and ignores the test's folders, so use the real script next to its symlink target.
        self._binaries = Path(front).resolve().parent
        if not (self._binaries / "rabbitmq-server").exists():
            raise NotAvailable("this rabbitmq-server is not laid out as expected")
        self.configure(self.folder, plugin="rabbitmq_amqp1_0", more="amqp1_0.default_vhost = /\n")

    def configure(self, node_folder: Path, *, plugin: str, more: str = "") -> None:
        """Write the node's configuration. `node_folder` is the path at which the node sees `self.folder`."""
        self._node_folder = node_folder
        self._mapper_port = free_port()
        self._mapper: subprocess.Popen[bytes] | None = None
        (self.folder / "log").mkdir()
        self._write("env.conf", "")
        self._write("enabled_plugins", f"[{plugin}].\n")
        self._write(
            "rabbitmq.conf",
            f"listeners.tcp.1 = 127.0.0.1:{self.port}\n"
            "auth_mechanisms.1 = PLAIN\n"
            "loopback_users = none\n"
            "disk_free_limit.absolute = 50MB\n" + more,
        )

    def _write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text, encoding="utf-8")

    def environment(self) -> dict[str, str]:
        return {**os.environ, **self.settings()}

    def settings(self) -> dict[str, str]:
        """Return the environment variables that configure the node and `rabbitmqctl`."""
        folder = self._node_folder
        return {
            "HOME": str(folder),
            "RABBITMQ_DEFAULT_USER": self.user,
            # The password is set here because the configuration file would treat its colon as the end of a tag.
            "RABBITMQ_DEFAULT_PASS": self.password,
            "ERL_EPMD_PORT": str(self._mapper_port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_MAX_PORTS": "4096",
            "ERL_CRASH_DUMP": str(folder / "erl_crash.dump"),
            "RABBITMQ_NODENAME": f"jmsclient{self.port}@localhost",
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_HOME_DIR": str(folder),
            "RABBITMQ_MNESIA_BASE": str(folder / "mnesia"),
            "RABBITMQ_LOG_BASE": str(folder / "log"),
            "RABBITMQ_PID_FILE": str(folder / "node.pid"),
            "RABBITMQ_CONF_ENV_FILE": str(folder / "env.conf"),
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 2:2 +sbwt none +sbwtdcpu none +sbwtdio none",
        }

    def launch(self) -> None:
        (self.folder / "node.pid").unlink(missing_ok=True)
        for log in (self.folder / "log").glob("jmsclient*.log"):
            log.unlink()  # the old log says "startup complete", and a killed node may still listen
        self.start_mapper()
        super().launch()

    def start_mapper(self) -> None:
        self._mapper = self._mapper or self.new_mapper()

    def new_mapper(self) -> subprocess.Popen[bytes]:
        command = [*die_with_parent(), *self.program("epmd"), "-address", "127.0.0.1", "-port", str(self._mapper_port)]
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def stop(self, timeout: float = 8) -> None:
        super().stop(timeout)
        if self._mapper is not None:
            self._mapper.kill()
            self._mapper.wait(10)
            self._mapper = None

    def evaluate(self, expression: str) -> str:
        """Evaluate an Erlang expression on the node with `rabbitmqctl`, and return the output."""
        command = [*self.program("rabbitmqctl"), "eval", expression]
        done = subprocess.run(
            command, env=self.environment(), cwd=self.folder, capture_output=True, text=True, timeout=90, check=False
        )
        assert done.returncode == 0, f"{expression}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def store_declarations(self) -> None:
        """Flush the queue declarations to disk.

        The node confirms a declaration before it writes it. If the node is killed within milliseconds, it sometimes (1 in 12 runs)
        loses the queue with its confirmed messages.
        """
        self.evaluate("mnesia:sync_log().")

    def declare_quorum_queue(self, name: str, **arguments: int | str) -> None:
        """Declare a quorum queue through Erlang, because this version creates only classic queues over AMQP 1.0."""
        declared = {"x-queue-type": "quorum", **{key.replace("_", "-"): value for key, value in arguments.items()}}
        table = ",".join(
            f'{{<<"{key}">>,long,{value}}}' if isinstance(value, int) else f'{{<<"{key}">>,longstr,<<"{value}">>}}'
            for key, value in declared.items()
        )
        resource = f'rabbit_misc:r(<<"/">>,queue,<<"{name}">>)'
        self.evaluate(f'{{new,_}}=rabbit_amqqueue:declare({resource},true,false,[{table}],none,<<"{self.user}">>),ok.')

    def program(self, name: str) -> list[str]:
        """Return the command that runs a RabbitMQ or Erlang program."""
        return [need(name)] if name == "epmd" else [str(self._binaries / name)]

    def command(self) -> Sequence[str]:
        return self.program("rabbitmq-server")

    def ready(self) -> bool:
        logs = list((self.folder / "log").glob("jmsclient*.log"))
        return any("Server startup complete" in log.read_text(errors="replace") for log in logs) and listening(self.port)
