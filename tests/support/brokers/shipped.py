"""Runs ActiveMQ Classic and Artemis with their makers' settings. Only the addresses, the folders and the memory differ.

The other test brokers have settings that suit the tests, and so hide what a new user's broker does.
To start one by hand and print its URLs, run `python -m tests.support.brokers.shipped classic`, or `artemis`.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from tests.support.brokers.artemis import VERSION
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, SMALL_JVM, fetch
from tests.support.brokers.launching import Broker, archive, compiled, free_port, listening, need, unpacked

_JAVA = Path(__file__).with_name("java")


class ShippedBroker(Broker):
    """A broker with AMQP on `port`, STOMP on `stomp_port`, and the protocol of its Java client on `java_port`."""

    java_scheme: str
    java_client: str

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.stomp_port = free_port()
        self.java_port = free_port()

    @property
    def java_url(self) -> str:
        login = self.url.removeprefix("amqp:").rpartition(":")[0]
        return f"{self.java_scheme}:{login}:{self.java_port}?classpath={quote(str(fetch(self.java_client)))}"


class ShippedClassic(ShippedBroker):
    """Classic as its `activemq.xml` configures it, with connectors for AMQP and STOMP. It accepts any login."""

    name = "shipped_classic"
    java_scheme = "openwire"
    java_client = "org.apache.activemq:activemq-client:6.1.7"

    def prepare(self) -> None:
        self.classpath = compiled(_JAVA / "pom-shipped-classic.xml", _JAVA / "ShippedClassic.java", "shipped-classic-6.1.7")

    def command(self) -> Sequence[str]:
        ports = {"amqp": self.port, "stomp": self.stomp_port, "tcp": self.java_port}
        return [
            need("java"), *SMALL_JVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", self.classpath,
            "ShippedClassic", str(self.folder / "data"), *(f"{scheme}://127.0.0.1:{port}" for scheme, port in ports.items()),
        ]  # fmt: skip

    def ready(self) -> bool:
        return self.logged("CLASSIC READY") and listening(self.port)


class ShippedArtemis(ShippedBroker):
    """Artemis as `artemis create` configures it, without the web console."""

    name = "shipped_artemis"
    java_scheme = "artemis"
    java_client = ARTEMIS_CLIENT

    def prepare(self) -> None:
        need("java")
        home = unpacked(archive("org.apache.activemq", "apache-artemis", VERSION, "bin", "tar.gz"), f"artemis-{VERSION}")
        self.instance = self.folder / "instance"
        login = ["--user", self.user, "--password", self.password, "--require-login"]
        options = ["--silent", "--no-web", "--no-autotune", "--host", "127.0.0.1", "--java-memory", "512M"]
        subprocess.run([home / "bin" / "artemis", "create", *login, *options, self.instance], check=True, capture_output=True)
        ports = {"5672": self.port, "61613": self.stomp_port, "61616": self.java_port}
        file = self.instance / "etc" / "broker.xml"
        file.write_text(re.sub(r"(?<=tcp://127.0.0.1:)\d+", lambda port: str(ports.get(port[0]) or free_port()), file.read_text()))

    def command(self) -> Sequence[str]:
        return [str(self.instance / "bin" / "artemis"), "run"]

    def ready(self) -> bool:
        return self.logged("AMQ221007") and listening(self.port)


def main(product: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        broker = {"classic": ShippedClassic, "artemis": ShippedArtemis}[product](Path(folder))
        broker.prepare()
        try:
            broker.start()
            print(broker.url, broker.java_url, f"STOMP is on port {broker.stomp_port}", sep="\n", flush=True)
            with suppress(KeyboardInterrupt):
                threading.Event().wait()
        finally:
            broker.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
