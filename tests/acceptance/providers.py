"""The providers that the project's own tests run the scenes on, and every exception."""

from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from jmsclient import connect
from jmsclient.history import open_history
from tests.acceptance.scenes.addresses import ARTEMIS, ARTEMIS_OVER_AMQP
from tests.acceptance.scenes.refusals import ARTEMIS_CLIENT, CLASSIC
from tests.acceptance.scenes.sending import DELAY_REFUSED, NO_SCHEDULER
from tests.acceptance.target import SPECIAL_QUEUES, Target
from tests.support.brokers import ibm_mq_double
from tests.support.brokers.artemis import STRICT, Artemis
from tests.support.brokers.artemis_cluster import ArtemisCluster
from tests.support.brokers.broker_j import BrokerJ
from tests.support.brokers.classic import Classic
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import (
    QPID_JMS_CLIENT,
    ArtemisCore,
    ClassicOpenWire,
    OpenMq,
    QpidJms,
    build,
    fetch,
    jvm_url,
)
from tests.support.brokers.launching import compiled
from tests.support.brokers.rabbitmq import RabbitMQ
from tests.support.brokers.rabbitmq4 import RabbitMQ4
from tests.support.brokers.rabbitmq42 import RabbitMQ42
from tests.support.brokers.shipped import ShippedArtemis, ShippedClassic
from tests.support.brokers.wildfly import WildFly
from tests.support.servers.redis import RedisServer

AMQP_BROKERS = (Artemis, BrokerJ, Classic, RabbitMQ, RabbitMQ4, RabbitMQ42, ShippedArtemis, ShippedClassic)
JAVA_CLIENTS = (ArtemisCore, ArtemisCluster, ClassicOpenWire, OpenMq, WildFly, QpidJms)
SERVERS = {kind.name: kind for kind in (*AMQP_BROKERS, *JAVA_CLIENTS)}
STAND_INS = ("ibm_mq", "weblogic")
RESTRICTED = {"strict_amqp": Artemis, "strict_core": ArtemisCore}
"""Artemis with production settings, by route."""
PROVIDERS = ("embedded", *SERVERS, *RESTRICTED, *STAND_INS)

_RABBITMQ = (RabbitMQ.name, RabbitMQ4.name, RabbitMQ42.name)
_FORBIDDEN = "forbidden.Q"
_ON_ARTEMIS = {"forbidden": _FORBIDDEN, "missing": f"{STRICT}missing", "expiry": "ExpiryQueue"}
_ON_CLASSIC = {"expiry": "ActiveMQ.DLQ"}
# The other clients cannot tell such a queue from a plain one. Over AMQP, a sender's credit lets it overfill a small queue.
_THROUGH_CORE = {kind: f"q.{kind}" for kind in ("exclusive", "limited", "purged", "waiting", "rebalancing")} | {
    "small": "full.small"
}
_SPECIAL_QUEUES = {
    Artemis.name: _ON_ARTEMIS | {"limited": "q.limited"},
    QpidJms.name: _ON_ARTEMIS,
    ArtemisCore.name: _ON_ARTEMIS | _THROUGH_CORE,
    ArtemisCluster.name: _ON_ARTEMIS | _THROUGH_CORE,
    Classic.name: _ON_CLASSIC,
    ShippedArtemis.name: {"expiry": "ExpiryQueue"},
    ShippedClassic.name: _ON_CLASSIC,
    ClassicOpenWire.name: _ON_CLASSIC | {"exclusive": "q.exclusive?vendor.consumer.exclusive=true", "small": "q.small"},
    "ibm_mq": {"forbidden": _FORBIDDEN},
    **dict.fromkeys(RESTRICTED, _ON_ARTEMIS),
}
_ACTIVEMQ_CLIENTS = {ArtemisCore.name, ArtemisCluster.name, ClassicOpenWire.name, "strict_core"}
# Only the clients of Artemis and Classic are known to talk to a broker that assigns groups.
_WITHOUT_GROUPS = set(PROVIDERS) - {*_ACTIVEMQ_CLIENTS, WildFly.name}
_AMQP_TO_ARTEMIS = {Artemis.name, ShippedArtemis.name, "strict_amqp"}
EXCEPTIONS = {
    f"needs {ARTEMIS}": set(PROVIDERS) - {*_AMQP_TO_ARTEMIS, ArtemisCore.name, ArtemisCluster.name, "strict_core"},
    f"needs {ARTEMIS_OVER_AMQP}": set(PROVIDERS) - _AMQP_TO_ARTEMIS,
    f"needs {ARTEMIS_CLIENT}": set(PROVIDERS) - {ArtemisCore.name, ArtemisCluster.name, "strict_core"},
    f"needs {CLASSIC}": set(PROVIDERS) - {Classic.name, ShippedClassic.name, ClassicOpenWire.name},
    "needs message groups in a Java client": _WITHOUT_GROUPS,
    **{
        f"needs {description}": [name for name in PROVIDERS if kind not in _SPECIAL_QUEUES.get(name, ())]
        for kind, description in SPECIAL_QUEUES.items()
    },
    "needs a client that can prove a rollback": set(PROVIDERS) - _ACTIVEMQ_CLIENTS,
    "needs a second node of a cluster": set(PROVIDERS) - {ArtemisCluster.name},
    "needs IBM MQ": set(PROVIDERS) - {"ibm_mq"},
    # Over AMQP, Classic has no usable count, and Artemis does not always raise it when a connection breaks.
    "the message ran twice, because the provider did not count its delivery; give your workers a history": (
        Classic.name,
        Artemis.name,
        QpidJms.name,
        "strict_amqp",
        ShippedArtemis.name,
        ShippedClassic.name,
    ),
    "needs a redelivery delay of 0 for the order; no message was lost": RESTRICTED,
    "needs a redelivery delay of 0": RESTRICTED,  # each return would wait for it
    "needs the right to create a subscription": RESTRICTED,
    "needs the right to receive from the expiry queue": RESTRICTED,
    "needs the right to read a queue's depth": ("strict_amqp",),
    "needs a TCP connection": ("embedded", *STAND_INS),  # these run inside the process
    "needs a broker that other processes can reach": STAND_INS,
    "needs TOPIC": STAND_INS,  # they imitate only queues
    "needs a Java client": ("embedded", *_RABBITMQ),  # Qpid JMS does not use RabbitMQ's addresses
    "needs transactions": _RABBITMQ,  # RabbitMQ has none over AMQP 1.0
    "needs queue depth": (RabbitMQ.name, Classic.name, ShippedClassic.name),  # neither offers administration over AMQP
    "needs delayed delivery": (BrokerJ.name, *_RABBITMQ, "ibm_mq"),
    "needs a broker that refuses a send to a deleted queue": (ShippedArtemis.name,),  # it creates the queue again
    DELAY_REFUSED: (ShippedClassic.name,),
    NO_SCHEDULER: ("weblogic",),  # that stand-in is built on Classic
    "needs exact delivery counts": (*_RABBITMQ, Classic.name, ShippedClassic.name),
    "needs browse": _RABBITMQ,
    "needs selectors": _RABBITMQ,  # its queues cannot filter
    "needs temporary queues": (RabbitMQ.name, *RESTRICTED),  # RabbitMQ 3's AMQP 1.0 plugin has none
    "needs a queue whose replicas can elect an active one": (RabbitMQ.name,),  # that plugin neither counts nor browses
    "needs durable subscriptions": (RabbitMQ.name,),  # nor can that plugin bind a queue
    # JMS can create an ObjectMessage only from a deserialised object, and jmsclient lets Java deserialise nothing.
    "a parked or saved ObjectMessage is sent as a BytesMessage": ("openmq", "wildfly", *STAND_INS),
    # The stand-in raises ActiveMQ's errors, which WebLogic's profile does not know.
    "late requests are parked or dead-lettered, because jmsclient does not know the provider's error": ("weblogic",),
    # Qpid JMS has no public call that returns those bytes.
    "needs a client that exposes an ObjectMessage's bytes": ("qpid_jms",),
    "except an ObjectMessage, whose bytes the client hides": ("qpid_jms",),
}
"""The providers on which a scene may be not applicable, or may end in a fallback, by reason."""

_WITH_QPID_JMS = (Artemis, BrokerJ, Classic, ShippedArtemis, ShippedClassic)
_QUEUES = ("q.source", "q.output", "q.failed")
_QUICK_START = {"JMSCLIENT_JVM_OPTIONS": "-XX:TieredStopAtLevel=1"}


@contextmanager
def running(name, tmp_path_factory):
    """Start a provider, and yield its `Target`."""
    if name == "embedded":
        store = tmp_path_factory.mktemp("store") / "broker.db"
        yield Target(url=f"embedded:?store={store}&attach=yes", queues=_QUEUES, topic="topic:///T0")
    elif name == "ibm_mq":
        environment = {**_QUICK_START, "CLASSPATH": ibm_mq_double.classpath(), "FORBIDDEN_QUEUE": _FORBIDDEN}
        yield Target(url=ibm_mq_double.URL, queues=_QUEUES, special_queues=_SPECIAL_QUEUES[name], environment=environment)
    elif name == "weblogic":
        yield _weblogic_target()
    elif name == ArtemisCluster.name:
        with contextmanager(started)(ArtemisCluster, tmp_path_factory) as cluster, _redis(tmp_path_factory) as history_url:
            yield replace(_server_target(cluster), other_node_url=cluster.nodes[1].url, history_url=history_url)
    elif name in RESTRICTED:
        with contextmanager(started)(RESTRICTED[name], tmp_path_factory) as server:
            yield _restricted_target(server)
    else:
        with contextmanager(started)(SERVERS[name], tmp_path_factory) as server:
            yield _server_target(server)


@contextmanager
def _redis(tmp_path_factory):
    server = RedisServer(tmp_path_factory.mktemp("redis"), "--appendonly", "yes")
    try:
        with open_history(server.url) as history:
            history.trust()  # a new server would be cautious
        yield server.url
    finally:
        server.stop()


def _server_target(server):
    queues, topic = _QUEUES, "topic:///topic.0"
    if isinstance(server, WildFly):
        queues, topic = tuple(f"queue:///jms/Q{number}?jndi=true" for number in range(3)), "topic:///jms/T0?jndi=true"
    return Target(
        url=server.url,
        queues=queues,
        topic=topic,
        java_url=_qpid_jms_url(server) if type(server) in _WITH_QPID_JMS else None,
        special_queues=_SPECIAL_QUEUES.get(server.name, {}),
        environment=_QUICK_START,
    )


def _restricted_target(server):
    topic = f"{STRICT}topic"
    with connect(server.administrator_url) as connection:
        connection.administration.create_topic(topic)
    target = _server_target(server)
    return replace(
        target,
        url=server.as_application(target.url),
        java_url=target.java_url and server.as_application(target.java_url),
        queues=tuple(server.strict_queue() for _ in range(3)),
        topic=f"topic:///{topic}",
        special_queues=_ON_ARTEMIS,
    )


def _qpid_jms_url(server):
    parameters = {
        "classpath": fetch(QPID_JMS_CLIENT),
        "factory": "org.apache.qpid.jms.JmsConnectionFactory",
        "set.remoteURI": f"amqp://127.0.0.1:{server.port}",
    }
    return jvm_url(server, parameters)


def _weblogic_target():
    sources = Path(__file__).parents[1] / "jvm" / "vendors"
    jars = compiled(sources / "pom.xml", sources / "WebLogicStandIn.java", "vendor-clients").split(":")
    jars.append(str(build(sources / "weblogic_helper", jars)))
    return Target(
        url="t3://app:s3cret@unused.invalid?insecure_plain=yes&jndi.java.naming.factory.initial=WebLogicStandIn",
        queues=tuple(f"jms/{name}" for name in _QUEUES),
        environment={**_QUICK_START, "CLASSPATH": ":".join(jar for jar in jars if "com.ibm" not in Path(jar).name)},
    )
