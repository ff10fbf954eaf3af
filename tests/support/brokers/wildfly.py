"""WildFly, an application server that is reached through remote JNDI, as WebLogic is. It creates no destination on demand."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Sequence
from xml.etree import ElementTree

from tests.support import versions
from tests.support.brokers.jms_providers import SMALL_JVM, jvm_url
from tests.support.brokers.launching import Broker, archive, listening, need, unpacked

QUEUES = ("DLQ", "orders", "orders_failed", *(f"Q{number}" for number in range(16)))
TOPICS = ("T0", "T1")
"""Each destination has the JNDI name `jms/NAME`. The server's own name for a queue is `jms.queue.NAME`."""
_SUBSYSTEMS = ("logging", "elytron", "io", "naming", "remoting", "undertow", "messaging-activemq", "transactions", "jca", "ee",
               "request-controller", "security-manager", "discovery")  # fmt: skip
"""The subsystems that remote JMS needs. Without the other subsystems, the server starts in a third of the time."""
_EXTENSIONS = (*_SUBSYSTEMS, "connector", "security.manager")


class WildFly(Broker):
    name = "wildfly"

    def prepare(self) -> None:
        need("java")
        self.home = unpacked(archive("org.wildfly", "wildfly-dist", versions.WILDFLY, "", "tar.gz"), f"wildfly-{versions.WILDFLY}")
        (self.folder / "deployments").mkdir()
        configuration = shutil.copytree(self.home / "standalone" / "configuration", self.folder / "configuration")
        digest = hashlib.md5(f"{self.user}:ApplicationRealm:{self.password}".encode(), usedforsecurity=False).hexdigest()
        for name, value in (("users", digest), ("roles", "guest")):
            with (configuration / f"application-{name}.properties").open("a") as file:
                file.write(f"\n{self.user}={value}\n")
        tree = ElementTree.parse(configuration / "standalone-full.xml")
        _remove_unused(tree.getroot())
        _configure_messaging(tree.find(".//{*}subsystem/{*}server/{*}jms-queue/.."))
        tree.write(configuration / "standalone.xml")

    def command(self) -> Sequence[str]:
        return [
            need("java"), *SMALL_JVM, "-Djava.net.preferIPv4Stack=true", f"-Dorg.jboss.boot.log.file={self.folder / 'boot.log'}",
            f"-Dlogging.configuration=file:{self.folder / 'configuration' / 'logging.properties'}",
            "-jar", str(self.home / "jboss-modules.jar"), "-mp", str(self.home / "modules"), "org.jboss.as.standalone",
            f"-Djboss.home.dir={self.home}", f"-Djboss.server.base.dir={self.folder}", f"-Djboss.http.port={self.port}",
            "-b", "127.0.0.1",
        ]  # fmt: skip

    def ready(self) -> bool:
        assert not self.logged("WFLYSRV0026"), f"WildFly started with errors:\n{self.log.read_text()[-3000:]}"
        return self.logged("WFLYSRV0025") and listening(self.port)

    @property
    def url(self) -> str:
        parameters = {
            "classpath": self.home / "bin" / "client" / "jboss-client.jar",
            "factory": "jms/RemoteConnectionFactory",
            "jndi.java.naming.factory.initial": "org.wildfly.naming.client.WildFlyInitialContextFactory",
            "jndi.java.naming.provider.url": f"http-remoting://127.0.0.1:{self.port}",
            "jndi.java.naming.security.principal": self.user,
            "jndi.java.naming.security.credentials": self.password,
        }
        return jvm_url(self, parameters)


def _remove_unused(root: ElementTree.Element) -> None:
    """Remove the unused subsystems, and every listener except the HTTP port."""
    for parent in list(root.iter()):
        for child in list(parent):
            namespace, _, name = child.tag.partition("}")
            if (
                name in ("management-interfaces", "https-listener", "default-bindings")
                or (name == "subsystem" and not set(namespace.split(":")) & set(_SUBSYSTEMS))
                or (name == "extension" and child.attrib["module"].split(".", 3)[-1] not in _EXTENSIONS)
            ):
                parent.remove(child)


def _configure_messaging(server: ElementTree.Element) -> None:
    namespace = server.tag.removesuffix("server")
    server.remove(server.find("{*}jms-queue[@name='DLQ']"))
    server.find(".//{*}role").attrib |= {"create-durable-queue": "true", "delete-durable-queue": "true"}
    journal = {"type": "NIO", "sync-transactional": "false", "sync-non-transactional": "false", "file-size": "1048576"}
    server.insert(0, ElementTree.Element(f"{namespace}journal", journal))
    for kind, names in (("jms-queue", QUEUES), ("jms-topic", TOPICS)):
        for name in names:
            ElementTree.SubElement(server, namespace + kind, name=name, entries=f"java:jboss/exported/jms/{name}")
