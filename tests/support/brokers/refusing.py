"""Runs an Artemis or a Classic that refuses sends on command. The user `app` may create no queue, and `admin` may do everything.

Both brokers obey `count`, `create` and `delete`. After `limit`, a queue refuses messages once it holds 20 kB. After
`reject`, a plugin raises an exception for each of its messages, until `accept`. Artemis also obeys `exists`, `block`, which is
`limit` with the policy BLOCK, and `reject-marked`, which rejects only messages with the property `bad`.
"""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.support.brokers.artemis import artemis_classpath
from tests.support.brokers.classic import classic_classpath
from tests.support.brokers.jms_providers import SMALL_JVM
from tests.support.brokers.launching import Broker, free_port, need

_JAVA = Path(__file__).with_name("java")


def command_broker(control_port: int, command: str, queue: str) -> int:
    with socket.create_connection(("127.0.0.1", control_port), timeout=60) as connection:
        connection.sendall(f"{command} {queue}\n".encode())
        with connection.makefile() as answer:
            return int(answer.readline())


class RefusingBroker(Broker):
    program: str

    def libraries(self) -> str:
        raise NotImplementedError

    def prepare(self) -> None:
        self.user, self.password, self.control_port = "app", "s3cret", free_port()
        libraries = self.libraries()
        sources = [_JAVA / "refusing" / f"{name}.java" for name in ("Control", self.program)]
        subprocess.run([need("javac"), "-nowarn", "-proc:none", "-cp", libraries, "-d", self.folder, *sources], check=True)
        self.classpath = f"{self.folder}:{libraries}"

    def command(self) -> Sequence[str]:
        arguments = [str(self.folder / "data"), str(self.port), str(self.control_port), self.password]
        return [need("java"), *SMALL_JVM, "-cp", self.classpath, self.program, *arguments]

    def ready(self) -> bool:
        return self.logged("REFUSING BROKER READY")


class RefusingArtemis(RefusingBroker):
    name = "refusing_artemis"
    program = "RefusingArtemis"

    def libraries(self) -> str:
        return artemis_classpath()


class RefusingClassic(RefusingBroker):
    name = "refusing_classic"
    program = "RefusingClassic"

    def libraries(self) -> str:
        return classic_classpath()
