"""Runs ActiveMQ Classic embedded in a small Java program, because Maven has its libraries but not its distribution archive."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from tests.support.brokers.launching import Broker, compiled, listening, need

_JAVA = Path(__file__).with_name("java")


def classic_classpath() -> str:
    """Return the class path of the broker. Raises NotAvailable."""
    return compiled(_JAVA / "pom-classic.xml", _JAVA / "Classic.java", "classic-broker")


class Classic(Broker):
    name = "classic"
    dead_letter_queues = ("ActiveMQ.DLQ",)

    def prepare(self) -> None:
        self.classpath = classic_classpath()

    def environment(self) -> dict[str, str]:
        return {**os.environ, "BROKER_PASSWORD": self.password}

    def command(self) -> Sequence[str]:
        return [
            need("java"), "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp", self.classpath, "Classic", str(self.folder / "data"), str(self.port), self.user,
        ]  # fmt: skip

    def ready(self) -> bool:
        return self.logged("CLASSIC READY") and listening(self.port)
