"""Servers that are reached through their Java clients, and those clients' jars."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import zipfile
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote, urlencode

from tests.support import versions
from tests.support.brokers.artemis import Artemis
from tests.support.brokers.classic import Classic
from tests.support.brokers.launching import Broker, NotAvailable, _cache_lock, cache, listening, need

_PLUGIN = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1"
SMALL_JVM = ("-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
ARTEMIS_CLIENT = f"{versions.ARTEMIS_GROUP}:artemis-jakarta-client:{versions.ARTEMIS_CLIENT}"
ARTEMIS_SELECTOR = f"{versions.ARTEMIS_GROUP}:artemis-selector:{versions.ARTEMIS_CLIENT}"
IBM_MQ_CLIENT = f"com.ibm.mq:com.ibm.mq.allclient:{versions.IBM_MQ}"
OPENWIRE_CLIENT = f"org.apache.activemq:activemq-client:{versions.OPENWIRE_CLIENT}"
OPENWIRE_JAVAX_CLIENT = f"org.apache.activemq:activemq-client:{versions.OPENWIRE_JAVAX_CLIENT}"
QPID_JMS_CLIENT = f"org.apache.qpid:qpid-jms-client:{versions.QPID_JMS}"


@_cache_lock()
def fetch(coordinates: str, packaging: str = "jar") -> Path:
    """Return a folder with a Maven artifact: a jar with its dependencies, or an unpacked zip."""
    group, artifact, version = coordinates.split(":")
    folder = cache() / f"{artifact}-{version}-{packaging}s"
    if not folder.exists():
        part = folder.with_name(f"{folder.name}.part")
        shutil.rmtree(part, ignore_errors=True)
        part.mkdir()
        (part / "pom.xml").write_text(
            "<project><modelVersion>4.0.0</modelVersion><groupId>tests</groupId><artifactId>jars</artifactId><version>1</version>"
            f"<dependencies><dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId><version>{version}</version>"
            "</dependency></dependencies></project>"
        )
        goal = [f"{_PLUGIN}:copy-dependencies"] if packaging == "jar" else [f"{_PLUGIN}:copy", f"-Dartifact={coordinates}:zip"]
        command = [need("mvn"), "-q", "-B", *goal, f"-DoutputDirectory={part}"]
        done = subprocess.run(command, cwd=part, capture_output=True, text=True, timeout=600, check=False)
        if done.returncode:
            raise NotAvailable(f"{coordinates} cannot be fetched: {done.stdout[-500:]}{done.stderr[-500:]}")
        for file in part.glob("*.zip"):
            with zipfile.ZipFile(file) as archive:
                archive.extractall(part)
        part.rename(folder)
    return folder


@_cache_lock()
def build(sources: Path, libraries: Sequence[str]) -> Path:
    """Compile the Java files below `sources`, unless they are cached for these libraries, and return the folder of the classes."""
    files = sorted(sources.rglob("*.java"))
    digest = hashlib.sha256(b"".join(map(Path.read_bytes, files)) + ":".join(libraries).encode()).hexdigest()
    folder = cache() / f"{sources.name}-{digest[:12]}"
    if not folder.exists():
        part = folder.with_name(f"{folder.name}.part")
        subprocess.run([need("javac"), "-nowarn", "-proc:none", "-cp", ":".join(libraries), "-d", part, *files], check=True)
        part.rename(folder)
    return folder


def jvm_url(broker: Broker, parameters: dict[str, object]) -> str:
    return f"jvm://{broker.user}:{quote(broker.password, safe='')}@?{urlencode(parameters, safe='/:,', quote_via=quote)}"


class ArtemisCore(Artemis):
    """Artemis, accessed over its core protocol with jakarta.jms and a vendor URL scheme."""

    name = "core"

    def prepare(self) -> None:
        super().prepare()
        self.jars = fetch(ARTEMIS_CLIENT)
        self.edit_settings({"protocols=AMQP;": "protocols=AMQP,CORE;"})  # on the TLS port too

    @property
    def url(self) -> str:
        return f"{super().url.replace('amqp', 'artemis', 1)}?classpath={quote(str(self.jars))}"


class QpidJms(Artemis):
    """Artemis, accessed through the prefetching Qpid JMS client. The URL names the connection factory class."""

    name = "qpid_jms"

    def prepare(self) -> None:
        super().prepare()
        self.jars = fetch(QPID_JMS_CLIENT)

    @property
    def url(self) -> str:
        parameters = {
            "classpath": self.jars,
            "factory": "org.apache.qpid.jms.JmsConnectionFactory",
            "set.remoteURI": f"amqp://127.0.0.1:{self.port}",
        }
        return jvm_url(self, parameters)


class ClassicOpenWire(Classic):
    """ActiveMQ Classic over OpenWire, with javax.jms 1.1 and JNDI."""

    name = "openwire"

    def prepare(self) -> None:
        super().prepare()
        self.jars = fetch(OPENWIRE_JAVAX_CLIENT)

    def environment(self) -> dict[str, str]:
        return {**super().environment(), "BROKER_SCHEME": "tcp"}

    @property
    def url(self) -> str:
        parameters = {
            "classpath": self.jars,
            "factory": "ConnectionFactory",
            "jndi.java.naming.factory.initial": "org.apache.activemq.jndi.ActiveMQInitialContextFactory",
            "jndi.java.naming.provider.url": f"tcp://127.0.0.1:{self.port}",
        }
        return jvm_url(self, parameters)


class ClassicWithAmqp(ClassicOpenWire):
    """Also serves AMQP on the OpenWire port."""

    def environment(self) -> dict[str, str]:
        return {**super().environment(), "BROKER_SCHEME": "auto"}


class OpenMq(Broker):
    """Eclipse OpenMQ, the reference implementation of Jakarta Messaging. The URL names the connection factory class."""

    name = "openmq"

    def prepare(self) -> None:
        self.user = self.password = "guest"
        self.home = fetch(f"org.glassfish.mq:mq-distribution:{versions.OPENMQ}", "zip") / "mq"

    def command(self) -> Sequence[str]:
        return [
            need("java"), *SMALL_JVM, "-cp", str(self.home / "lib" / "*"), f"-Dimq.home={self.home}",
            f"-Dimq.varhome={self.folder}", f"-Dimq.etchome={self.home / 'etc'}", f"-Dimq.libhome={self.home / 'lib'}",
            "com.sun.messaging.jmq.jmsserver.Broker", "-port", str(self.port), "-tty", "-Dimq.hostname=127.0.0.1",
            "-Dimq.jmx.enabled=false", "-Dimq.autocreate.destination.maxNumProducers=-1",
        ]  # fmt: skip

    def ready(self) -> bool:
        return self.logged("B1039") and listening(self.port)

    @property
    def url(self) -> str:
        parameters = {
            "classpath": ",".join(str(self.home / "lib" / name) for name in ("imq.jar", "jms.jar")),
            "factory": "com.sun.messaging.ConnectionFactory",
            "set.imqAddressList": f"127.0.0.1:{self.port}",
        }
        return jvm_url(self, parameters)


class ElasticMq(Broker):
    """An SQS server for Amazon's JMS library, which has no transactions and whose factory needs arguments."""

    name = "sqs"

    def prepare(self) -> None:
        self.server = fetch(f"org.elasticmq:elasticmq-server_2.13:{versions.ELASTICMQ}")
        self.jars = fetch(f"com.amazonaws:amazon-sqs-java-messaging-lib:{versions.SQS_CLIENT}")
        (self.folder / "server.conf").write_text(
            'include classpath("application.conf")\n'
            f'node-address {{ host = "127.0.0.1", port = {self.port} }}\n'
            f'rest-sqs {{ bind-hostname = "127.0.0.1", bind-port = {self.port} }}\n'
            "rest-stats.enabled = false\n"
            "queues { orders { defaultVisibilityTimeout = 10 seconds }, orders_failed {} }\n"
        )

    def command(self) -> Sequence[str]:
        return [need("java"), *SMALL_JVM, "-Dconfig.file=server.conf", "-cp", str(self.server / "*"), "org.elasticmq.server.Main"]

    def ready(self) -> bool:
        return self.logged("started in") and listening(self.port)

    @property
    def url(self) -> str:
        return f"jvm:?classpath={quote(str(self.jars))}&factory=sqs_factory:create"
