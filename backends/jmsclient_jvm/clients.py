"""The jars of each vendor's Java client. Only `jmsclient jars` downloads them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class Jar:
    """One file of a client. Only a jar that is published in Maven repositories has a group, a version and a sum."""

    artifact: str
    group: str = ""
    version: str = ""
    sha256: str = ""
    earlier_versions: tuple[str, ...] = ()
    """The versions that earlier releases downloaded. They still work."""
    classes: tuple[str, ...] = ()
    """Any of these classes shows that the classpath has this jar or an equivalent. Empty if the client connects without it."""

    @property
    def file_name(self) -> str:
        return f"{self.artifact}-{self.version}.jar" if self.version else f"{self.artifact}.jar"


@dataclass(frozen=True, kw_only=True, slots=True)
class JavaClient:
    """A vendor's client. `names` are its name for `jmsclient jars`, followed by its other URL schemes."""

    names: tuple[str, ...]
    jars: tuple[Jar, ...]
    licence: str = ""
    installation: str = ""
    """The files to copy from the vendor's installation. Empty if the jars can be downloaded."""


_JMS_API = ("jakarta.jms.ConnectionFactory", "javax.jms.ConnectionFactory")
_APACHE = "the Apache License 2.0"

CLIENTS = (
    JavaClient(
        names=("ibmmq",),
        licence="the IBM International Program License Agreement",
        jars=(
            Jar(
                group="com.ibm.mq",
                artifact="com.ibm.mq.jakarta.client",
                version="10.0.1.0",
                sha256="911914eb39ce3db05f5c752eacf5cb04f65b81ee56eceaae887147f28eaaddcb",
                classes=("com.ibm.mq.MQException",),
            ),
            Jar(
                group="jakarta.jms",
                artifact="jakarta.jms-api",
                version="3.0.0",
                sha256="af7904fe1395f3964d8b909c2eb70d1118df9ce10b5b3d4602b2e086418c4a46",
                classes=_JMS_API,
            ),
            Jar(
                group="org.json",
                artifact="json",
                version="20260814",
                sha256="7dd2de1533e766e2b6c07d8194da85145ad313a167a4760050f5c9b6839604fe",
                classes=("org.json.JSONObject",),
            ),
            Jar(
                group="org.bouncycastle",
                artifact="bcprov-jdk18on",
                version="1.85.2",
                sha256="986b0fb92ec10e0c66b43e036ce0077e6150cfaecd1db9fb92b56672e157afe5",
            ),
            Jar(
                group="org.bouncycastle",
                artifact="bcpkix-jdk18on",
                version="1.85",
                sha256="c9f82b2d4e99c4bbdfccf684e52cc06ea06a0b567bfd0d08f9c5a3f417055996",
            ),
            Jar(
                group="org.bouncycastle",
                artifact="bcutil-jdk18on",
                version="1.85",
                sha256="590f55ed5d68529239898a4a5c4f730b6e37f45d1cfa3fbe51f8485abe32c42d",
            ),
        ),
    ),
    JavaClient(
        names=("artemis",),
        licence=_APACHE,
        jars=(
            Jar(
                group="org.apache.activemq",
                artifact="artemis-jakarta-client-all",
                version="2.40.0",
                sha256="7a54bc45c910f182f67ff524077a68bcb915cace399f2f53b0e399d9d64853c6",
                classes=("org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory",),
            ),
        ),
    ),
    JavaClient(
        names=("openwire",),
        licence=_APACHE,
        jars=(
            Jar(
                group="org.apache.activemq",
                artifact="activemq-client",
                version="6.4.0",
                sha256="081e100b3026ade7fe340afc5c86512aafcde98a142ac44a54536dfe5a8f7a59",
                earlier_versions=("6.1.7",),
                classes=("org.apache.activemq.ActiveMQConnectionFactory",),
            ),
            Jar(
                group="org.fusesource.hawtbuf",
                artifact="hawtbuf",
                version="1.11",
                sha256="c6b45db967f3b2b3e28fd2f0724b1730a89d3f5aa9eef3664de29caba219593e",
                classes=("org.fusesource.hawtbuf.Buffer",),
            ),
            Jar(
                group="jakarta.jms",
                artifact="jakarta.jms-api",
                version="3.1.0",
                sha256="6605e08075ab389c359451c7854808cf4b1575e1ea6317e534e9d4df088096df",
                classes=_JMS_API,
            ),
            Jar(
                group="org.slf4j",
                artifact="slf4j-api",
                version="2.0.16",
                sha256="a12578dde1ba00bd9b816d388a0b879928d00bab3c83c240f7013bf4196c579a",
                classes=("org.slf4j.Logger",),
            ),
        ),
    ),
    JavaClient(
        names=("weblogic", "t3", "t3s"),
        installation="wlthint3client.jar from wlserver/server/lib of your WebLogic installation",
        jars=(Jar(artifact="wlthint3client", classes=("weblogic.jndi.WLInitialContextFactory",)),),
    ),
    JavaClient(
        names=("universal-messaging", "nsp", "nsps", "nhp", "nhps"),
        installation="nClient.jar, nJMS.jar and their dependencies, including the JMS API, "
        "from your Universal Messaging installation",
        jars=(
            Jar(artifact="nClient", classes=("com.pcbsys.nirvana.client.nSession",)),
            Jar(artifact="nJMS", classes=("com.pcbsys.nirvana.nSpace.NirvanaContextFactory",)),
        ),
    ),
    JavaClient(
        names=("ems", "emss"),
        installation="tibjms.jar and the JMS API from the lib folder of your TIBCO EMS installation",
        jars=(Jar(artifact="tibjms", classes=("com.tibco.tibjms.TibjmsConnectionFactory",)),),
    ),
)


def find_client(name: str) -> JavaClient | None:
    """Return the client with this name or URL scheme, or None."""
    return next((client for client in CLIENTS if name in client.names), None)
