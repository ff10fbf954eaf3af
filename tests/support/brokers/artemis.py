"""Runs ActiveMQ Artemis embedded in a small Java program, because Maven has its current libraries but not their archive."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path

from jmsclient import connect
from tests.support.brokers.certificates import STORE_PASSWORD, make_certificates
from tests.support.brokers.launching import Broker, compiled, free_port, listening, need

CLERK, VISITOR = "clerk", "visitor"
"""Users who may use all queues but not administer them. Only the clerk may send to the management address."""
SENDER, INBOX = "sender", "max3.inbox"
"""A user without administration permissions, and the only queue that this user may send to."""
APPLICATION, STRICT, STRICT_DELAY = "application", "strict.", 3
"""A user and an address prefix with production settings, and their redelivery delay in seconds.

Nothing with that prefix is created on first use. The user may only send, consume and browse there, and send to DLQ.
"""
UNBROWSABLE = f"{STRICT}unbrowsable."
"""A prefix with the same settings, under which that user may not browse."""
BLIND = "blind."
"""A prefix under which the first user may do everything except browse, and addresses are created on first use."""
PREEMPTED = "preempted."
"""A prefix of queues on which the broker pauses after it has answered an AMQP drain. `java/Artemis.java` explains the effect."""
MULTICAST = "multicast."
"""A prefix with Artemis's own default routing type. On the other addresses, the default is anycast."""
_JAVA = Path(__file__).with_name("java")
_PERMISSIONS = (
    "createNonDurableQueue", "deleteNonDurableQueue", "createDurableQueue", "deleteDurableQueue", "createAddress",
    "deleteAddress", "consume", "browse", "send", "manage",
)  # fmt: skip

_BROKER = """\
<configuration xmlns="urn:activemq">
 <core xmlns="urn:activemq:core">
  <name>jmsclient-tests</name>
  <persistence-enabled>true</persistence-enabled>
  <journal-type>NIO</journal-type><journal-datasync>false</journal-datasync>
  <paging-directory>data/paging</paging-directory><bindings-directory>data/bindings</bindings-directory>
  <journal-directory>data/journal</journal-directory><large-messages-directory>data/large</large-messages-directory>
  <journal-min-files>2</journal-min-files><journal-pool-files>4</journal-pool-files><journal-file-size>1M</journal-file-size>
  <message-expiry-scan-period>500</message-expiry-scan-period>
  <acceptors>
   <acceptor name="amqp">tcp://127.0.0.1:{port}?protocols=AMQP,CORE;amqpCredits=1000;amqpLowCredits=300</acceptor>
   <acceptor name="amqps">tcp://127.0.0.1:{tls_port}?protocols=AMQP;saslMechanisms=EXTERNAL,PLAIN;wantClientAuth=true;{tls}</acceptor>
  </acceptors>
  <security-settings>
   <security-setting match="forbidden.#"><permission type="manage" roles="amq"/></security-setting>
   <security-setting match="activemq.management">{managers}</security-setting>
   <security-setting match="{inbox}">{senders}</security-setting>
   <security-setting match="{strict}#">{strict_permissions}</security-setting>
   <security-setting match="{unbrowsable}#">{unbrowsable_permissions}</security-setting>
   <security-setting match="{blind}#">{blind_permissions}</security-setting>
   <security-setting match="DLQ">{dlq_permissions}</security-setting>
   <security-setting match="#">{permissions}</security-setting>
  </security-settings>
  <address-settings>
   <address-setting match="#">
    <dead-letter-address>DLQ</dead-letter-address><expiry-address>ExpiryQueue</expiry-address>
    <redelivery-delay>0</redelivery-delay><max-delivery-attempts>10</max-delivery-attempts>
    <auto-create-queues>true</auto-create-queues><auto-create-addresses>true</auto-create-addresses>
    <auto-delete-queues>false</auto-delete-queues><auto-delete-addresses>false</auto-delete-addresses>
    <default-address-routing-type>ANYCAST</default-address-routing-type>
    <default-queue-routing-type>ANYCAST</default-queue-routing-type>
   </address-setting>
   <address-setting match="{multicast}#">
    <default-address-routing-type>MULTICAST</default-address-routing-type>
    <default-queue-routing-type>MULTICAST</default-queue-routing-type>
   </address-setting>
   <address-setting match="max3.#">
    <dead-letter-address>DLQ</dead-letter-address><max-delivery-attempts>3</max-delivery-attempts>
   </address-setting>
   <address-setting match="full.#">
    <max-size-bytes>20000</max-size-bytes><address-full-policy>BLOCK</address-full-policy>
    <max-size-bytes-reject-threshold>-1</max-size-bytes-reject-threshold>
   </address-setting>
   <address-setting match="q.exclusive"><default-exclusive-queue>true</default-exclusive-queue></address-setting>
   <address-setting match="q.limited"><default-max-consumers>1</default-max-consumers></address-setting>
   <address-setting match="q.purged"><default-purge-on-no-consumers>true</default-purge-on-no-consumers></address-setting>
   <address-setting match="q.waiting"><default-consumers-before-dispatch>2</default-consumers-before-dispatch></address-setting>
   <address-setting match="q.rebalancing"><default-group-rebalance>true</default-group-rebalance></address-setting>
   <address-setting match="absent.#">
    <auto-create-queues>false</auto-create-queues><auto-create-addresses>false</auto-create-addresses>
   </address-setting>
   <address-setting match="{strict}#">
    <redelivery-delay>{strict_delay_ms}</redelivery-delay><max-delivery-attempts>3</max-delivery-attempts>
    <auto-create-queues>false</auto-create-queues><auto-create-addresses>false</auto-create-addresses>
   </address-setting>
   <!-- The Java client looks for a missing destination under its old prefixes, jms.queue and jms.topic. -->
   <address-setting match="jms.*.{strict}#">
    <auto-create-queues>false</auto-create-queues><auto-create-addresses>false</auto-create-addresses>
   </address-setting>
  </address-settings>
  <addresses>
   <address name="DLQ"><anycast><queue name="DLQ"/></anycast></address>
   <address name="ExpiryQueue"><anycast><queue name="ExpiryQueue"/></anycast></address>
  </addresses>
 </core>
</configuration>
"""
_TLS = (
    "sslEnabled=true;keyStorePath={folder}/server.p12;keyStoreType=PKCS12;keyStorePassword={password};"
    "trustStorePath={folder}/trust.p12;trustStoreType=PKCS12;trustStorePassword={password}"
)
_LOGIN = """\
activemq {
   org.apache.activemq.artemis.spi.core.security.jaas.TextFileCertificateLoginModule sufficient
     org.apache.activemq.jaas.textfiledn.user="cert-users.properties"
     org.apache.activemq.jaas.textfiledn.role="artemis-roles.properties";
   org.apache.activemq.artemis.spi.core.security.jaas.PropertiesLoginModule sufficient
     org.apache.activemq.jaas.properties.user="artemis-users.properties"
     org.apache.activemq.jaas.properties.role="artemis-roles.properties";
};
"""


def artemis_classpath() -> str:
    """Return the class path of the broker. Raises NotAvailable."""
    return compiled(_JAVA / "pom-artemis.xml", _JAVA / "Artemis.java", "artemis-broker")


class EmbeddedArtemis(Broker):
    """An Artemis process, whose settings and users a subclass passes to `configure`."""

    dead_letter_queues = ("DLQ", "ExpiryQueue")

    def configure(self, settings: str, *users: str) -> None:
        """Write the broker's files. The first user has the role `amq`, and each of `users` has the role of the same name."""
        self.classpath = artemis_classpath()
        files = {
            "broker.xml": settings,
            "login.config": _LOGIN,
            "cert-users.properties": f"{self.user} = CN={self.user}\n",
            "artemis-users.properties": "".join(f"{name} = {_escaped(self.password)}\n" for name in (self.user, *users)),
            "artemis-roles.properties": f"amq = {self.user}\n" + "".join(f"{name} = {name}\n" for name in users),
        }
        (self.folder / "etc").mkdir(parents=True)
        for name, text in files.items():
            (self.folder / "etc" / name).write_text(text, encoding="utf-8")

    def edit_settings(self, replacements: Mapping[str, str]) -> None:
        """Replace each key in `broker.xml` with its value, in order. A key that does not occur is an error."""
        file = self.folder / "etc" / "broker.xml"
        text = file.read_text(encoding="utf-8")
        for old, new in replacements.items():
            assert old in text, f"{file} does not contain {old!r}"
            text = text.replace(old, new)
        file.write_text(text, encoding="utf-8")

    def command(self) -> Sequence[str]:
        etc = self.folder / "etc"
        return [
            need("java"), "-Xms64M", "-Xmx512M", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
            f"-Dartemis.instance={self.folder}", f"-Djava.io.tmpdir={self.folder}",
            f"-Djava.security.auth.login.config={etc / 'login.config'}",
            "-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.log.org.apache.activemq.audit=off",
            "-cp", self.classpath, "Artemis", (etc / "broker.xml").as_uri(), PREEMPTED,
        ]  # fmt: skip

    def ready(self) -> bool:
        return self.logged("AMQ221007") and listening(self.port)


class Artemis(EmbeddedArtemis):
    name = "artemis"

    @property
    def tls_url(self) -> str:
        login = self.url.removeprefix("amqp:").rpartition(":")[0]
        return f"amqps:{login}:{self.tls_port}?ca_file={self.certificates / 'ca.pem'}"

    @property
    def administrator_url(self) -> str:
        """The administrator's URL over AMQP, even if a subclass uses another client."""
        return super().url

    def as_application(self, url: str) -> str:
        """Return one of this broker's URLs with the user `APPLICATION`."""
        return url.replace(f"//{self.user}:", f"//{APPLICATION}:", 1)

    def strict_queue(self, prefix: str = STRICT, **settings: float) -> str:
        """Create a queue with production settings, and return its name. `settings` are those of `create_queue`."""
        name = f"{prefix}{secrets.token_hex(6)}"
        with connect(self.administrator_url) as connection:
            connection.administration.create_queue(name, **settings)
        return name

    def prepare(self) -> None:
        need("java")
        self.tls_port = free_port()
        self.certificates = make_certificates(self.folder / "tls", self.user)
        tls = _TLS.format(folder=self.certificates, password=STORE_PASSWORD)
        managers = "".join(
            f'<permission type="{name}" roles="amq{f",{CLERK}" if name == "send" else ""}"/>' for name in _PERMISSIONS
        )
        permissions = "".join(f'<permission type="{name}" roles="amq,{CLERK},{VISITOR}"/>' for name in _PERMISSIONS)
        settings = _BROKER.format(
            port=self.port,
            tls_port=self.tls_port,
            tls=tls,
            permissions=permissions,
            managers=managers,
            inbox=INBOX,
            senders=_granted(permissions, SENDER, "send"),
            strict=STRICT,
            strict_delay_ms=STRICT_DELAY * 1000,
            strict_permissions=_granted(permissions, APPLICATION, "send", "consume", "browse"),
            unbrowsable=UNBROWSABLE,
            unbrowsable_permissions=_granted(permissions, APPLICATION, "send", "consume"),
            multicast=MULTICAST,
            blind=BLIND,
            blind_permissions="".join(f'<permission type="{name}" roles="amq"/>' for name in _PERMISSIONS if name != "browse"),
            dlq_permissions=_granted(permissions, APPLICATION, "send"),
        )
        self.configure(settings, CLERK, VISITOR, SENDER, APPLICATION)


def _granted(permissions: str, role: str, *rights: str) -> str:
    """Add a role to some of the permission elements."""
    for right in rights:
        permissions = permissions.replace(f'"{right}" roles="', f'"{right}" roles="{role},')
    return permissions


def _escaped(text: str) -> str:
    """Escape a value for a Java properties file."""
    return "".join(f"\\{char}" if char in "\\:=#! " else char for char in text)
