"""Runs ActiveMQ Classic and Artemis with their makers' settings. Only the addresses, the folders and the memory differ.

The other test brokers have settings that suit the tests, and so hide what a new user's broker does.
To start one by hand and print its URLs, run `python -m tests.support.brokers.shipped classic`, or `artemis`.
"""

from __future__ import annotations

import sys
import tempfile
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from tests.support.brokers.artemis import EmbeddedArtemis
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, OPENWIRE_CLIENT, SMALL_JVM, fetch
from tests.support.brokers.launching import Broker, compiled, free_port, listening, need

_JAVA = Path(__file__).with_name("java")
_ARTEMIS = """\
<configuration xmlns="urn:activemq">
 <core xmlns="urn:activemq:core">
  <name>shipped</name>
  <max-redelivery-records>1</max-redelivery-records>
  <journal-type>NIO</journal-type><journal-pool-files>10</journal-pool-files>
  <max-disk-usage>90</max-disk-usage>
  <critical-analyzer-policy>HALT</critical-analyzer-policy>
  <acceptors>
   <acceptor name="artemis">tcp://127.0.0.1:{java_port}?{buffers};{amqp};protocols=CORE,AMQP,STOMP,MQTT</acceptor>
   <acceptor name="amqp">tcp://127.0.0.1:{port}?{buffers};{amqp};protocols=AMQP</acceptor>
   <acceptor name="stomp">tcp://127.0.0.1:{stomp_port}?{buffers};protocols=STOMP</acceptor>
  </acceptors>
  <security-settings>
   <security-setting match="#">{permissions}</security-setting>
   <security-setting match="activemq.management.#">{management_permissions}</security-setting>
  </security-settings>
  <address-settings>
   <address-setting match="activemq.management.#">
    <dead-letter-address>DLQ</dead-letter-address><expiry-address>ExpiryQueue</expiry-address>
   </address-setting>
   <address-setting match="#">
    <dead-letter-address>DLQ</dead-letter-address><expiry-address>ExpiryQueue</expiry-address>
    <auto-delete-queues>false</auto-delete-queues><auto-delete-addresses>false</auto-delete-addresses>
    <max-read-page-bytes>20M</max-read-page-bytes>
   </address-setting>
  </address-settings>
  <addresses>
   <address name="DLQ"><anycast><queue name="DLQ"/></anycast></address>
   <address name="ExpiryQueue"><anycast><queue name="ExpiryQueue"/></anycast></address>
  </addresses>
 </core>
</configuration>
"""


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
    """Classic as its `activemq.xml` configures it, with the connectors for AMQP and STOMP enabled. It accepts any login."""

    name = "shipped_classic"
    dead_letter_queues = ("ActiveMQ.DLQ",)
    java_scheme = "openwire"
    java_client = OPENWIRE_CLIENT

    def prepare(self) -> None:
        self.classpath = compiled(_JAVA / "pom-shipped-classic.xml", _JAVA / "ShippedClassic.java", "shipped-classic")

    def command(self) -> Sequence[str]:
        ports = {"amqp": self.port, "stomp": self.stomp_port, "tcp": self.java_port}
        return [
            need("java"), *SMALL_JVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", self.classpath,
            "ShippedClassic", str(self.folder / "data"), *(f"{scheme}://127.0.0.1:{port}" for scheme, port in ports.items()),
        ]  # fmt: skip

    def ready(self) -> bool:
        return self.logged("CLASSIC READY") and listening(self.port)


class ShippedArtemis(ShippedBroker, EmbeddedArtemis):
    """Artemis as `artemis create` configures it, without the web console."""

    name = "shipped_artemis"
    java_scheme = "artemis"
    java_client = ARTEMIS_CLIENT

    def prepare(self) -> None:
        common = ("createNonDurableQueue", "deleteNonDurableQueue", "createAddress", "deleteAddress", "consume", "send")
        settings = _ARTEMIS.format(
            port=self.port,
            java_port=self.java_port,
            stomp_port=self.stomp_port,
            buffers="tcpSendBufferSize=1048576;tcpReceiveBufferSize=1048576",
            amqp="amqpMinLargeMessageSize=102400;amqpCredits=1000;amqpLowCredits=300",
            permissions=_permissions(*common, "createDurableQueue", "deleteDurableQueue", "browse"),
            management_permissions=_permissions(*common, "manage"),
        )
        self.configure(settings)


def _permissions(*rights: str) -> str:
    return "".join(f'<permission type="{right}" roles="amq"/>' for right in rights)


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
