"""The jars of each vendor's Java client. Only `jmsclient jars` downloads them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial


@dataclass(frozen=True, kw_only=True, slots=True)
class Jar:
    """One file of a client. Only a jar that is published in Maven repositories has a group, a version and a sum."""

    artifact: str
    group: str = ""
    version: str = ""
    classifier: str = ""
    """The platform of a jar with native code."""
    sha256: str = ""
    earlier_versions: tuple[str, ...] = ()
    """The versions that earlier releases downloaded. They still work."""
    classes: tuple[str, ...] = ()
    """Any of these classes shows that the classpath has this jar or an equivalent. Empty if a client can work without it."""

    @property
    def file_name(self) -> str:
        return "-".join(filter(None, (self.artifact, self.version, self.classifier))) + ".jar"


@dataclass(frozen=True, kw_only=True, slots=True)
class JavaClient:
    """A vendor's client. `names` are its name for `jmsclient jars`, followed by its other URL schemes."""

    names: tuple[str, ...]
    jars: tuple[Jar, ...]
    licence: str = ""
    installation: str = ""
    """The files to copy from the vendor's installation. Empty if the jars can be downloaded."""
    earlier_bundle: Jar | None = None
    """The one jar with the client and its dependencies that earlier releases downloaded. It must not be mixed with `jars`."""


_JMS_API = ("jakarta.jms.ConnectionFactory", "javax.jms.ConnectionFactory")
_APACHE = "the Apache License 2.0"

# The clients of Artemis and Classic share these two jars, so that they can share a folder.
_JAKARTA_JMS = Jar(
    group="jakarta.jms",
    artifact="jakarta.jms-api",
    version="3.1.0",
    sha256="6605e08075ab389c359451c7854808cf4b1575e1ea6317e534e9d4df088096df",
    classes=_JMS_API,
)
_SLF4J = Jar(
    group="org.slf4j",
    artifact="slf4j-api",
    version="2.0.16",
    sha256="a12578dde1ba00bd9b816d388a0b879928d00bab3c83c240f7013bf4196c579a",
    classes=("org.slf4j.Logger",),
)

_artemis = partial(Jar, group="org.apache.artemis", version="2.57.0")
_netty = partial(Jar, group="io.netty", version="4.1.137.Final")
_ARTEMIS_JARS = (
    _artemis(
        artifact="artemis-jakarta-client",
        sha256="8d23875dc38c2a5e685eca84b16ef49fd242b04d8e76c88cfdf8e82a44e576da",
        classes=("org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory",),
    ),
    _artemis(artifact="artemis-core-client", sha256="2d8609d772c2b93680e5a70998a6b1e765fa1a46dee4afa30481d188f8a12c9b"),
    _artemis(artifact="artemis-commons", sha256="40e575b36b9912d24095bf7e1cf866fcaa472021a4a60df3e8dd43c0e8e95d71"),
    _artemis(artifact="artemis-selector", sha256="59a16f7c2ba54bb1fb036ab81c9d49f52b7da7eefd0962e54487515f6b1a1e39"),
    _netty(artifact="netty-buffer", sha256="f474b14c7734f15e0540394cb6f39d67777b7581a42919e4ac89d253d4efd929"),
    _netty(artifact="netty-codec", sha256="9987b6a660b0a6b1f0d791485dae33180b3d1c63687c006fe6d3fd025e9e3798"),
    _netty(artifact="netty-codec-http", sha256="0535bb5a736472bef5c948d15eb273c4ab9f796656fc7c5d6b982ad92bddbd49"),
    _netty(artifact="netty-codec-socks", sha256="4a6190e08988c058bfeef2b5965e71946439c771abf721c68f4039b4e7b023e8"),
    _netty(artifact="netty-common", sha256="d31926b01adcc07af86f5e27b81b6d6c115df17d366e835d1fc3f5a1924e7e52"),
    _netty(artifact="netty-handler", sha256="d0e4c6ee4779f59f6ab2fb5d388e4f57147c82270164b37945764bb9bda96a44"),
    _netty(artifact="netty-handler-proxy", sha256="843de10c4cef34cbc1a5344090f1b57db532fbebf141559862da675f6b656df4"),
    _netty(artifact="netty-resolver", sha256="b4cf2aeedd9fc7c8c439bbfe574f63cfe5b83392e88bbc07ca0e8424b7cff955"),
    _netty(artifact="netty-transport", sha256="6251adc2a2921572382732a2db188d4f4f2251fd6ebb49c5d44bbf33d6bfb1a7"),
    _netty(artifact="netty-transport-classes-epoll", sha256="55049554b799dc8e53bf234fffa36e001f7b5b65c32994b9bd59fc6356f1c52f"),
    _netty(artifact="netty-transport-classes-kqueue", sha256="88d0ac216f9c7be690a9d0157778570d6f4c61f885863da1fccec7fcaee35557"),
    _netty(
        artifact="netty-transport-native-epoll",
        classifier="linux-x86_64",
        sha256="185db6053e0e9573d36fa4eb6567b26139afaa4daa7bf5a068e661568304542b",
    ),
    _netty(
        artifact="netty-transport-native-kqueue",
        classifier="osx-x86_64",
        sha256="29f96e4f350df9467e5cf49e83c0be27a094a6a1f6dfc1bf0e0be9af84333729",
    ),
    _netty(
        artifact="netty-transport-native-unix-common", sha256="8056e7637f9948f953314894cf995ab664711b66c73c4cd5b593ae84f0b1048c"
    ),
    Jar(
        group="commons-beanutils",
        artifact="commons-beanutils",
        version="1.11.0",
        sha256="9e44ba68ec9a3f21286fa2a8bbb003b735c0f69101bb43144b79f4f8aaa74709",
    ),
    Jar(
        group="commons-collections",
        artifact="commons-collections",
        version="3.2.2",
        sha256="eeeae917917144a68a741d4c0dff66aa5c5c5fd85593ff217bced3fc8ca783b8",
    ),
    Jar(
        group="commons-logging",
        artifact="commons-logging",
        version="1.3.5",
        sha256="6d7a744e4027649fbb50895df9497d109f98c766a637062fe8d2eabbb3140ba4",
    ),
    Jar(
        group="de.dentrassi.crypto",
        artifact="pem-keystore",
        version="3.0.0",
        sha256="173f806f725c721eed0a04a618a704dfe374ad225208a1e3b4a7edd383cdcc66",
    ),
    Jar(
        group="com.hierynomus",
        artifact="asn-one",
        version="0.6.0",
        sha256="e4f70fd92849b52240048b8ebace0c9a17d3bb7b9c882b3c7778cec3458495f5",
    ),
    Jar(
        group="org.jgroups",
        artifact="jgroups",
        version="5.3.13.Final",
        sha256="55d86426ed741523dffc08f4c1a5ab1f2d693176ca399479b3f2e4e3fd3b0d4e",
    ),
    replace(_JAKARTA_JMS, classes=()),
    replace(_SLF4J, classes=()),
)
"""The client and all that Maven resolves for it. On a platform without a native jar here, Netty uses Java's own sockets.

Only the first jar names a class, because other versions of the client have other dependencies.
"""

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
        jars=_ARTEMIS_JARS,
        earlier_bundle=Jar(
            group="org.apache.activemq",
            artifact="artemis-jakarta-client-all",
            version="2.40.0",
            sha256="7a54bc45c910f182f67ff524077a68bcb915cace399f2f53b0e399d9d64853c6",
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
            _JAKARTA_JMS,
            _SLF4J,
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
