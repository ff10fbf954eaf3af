"""Profiles for Artemis's core protocol and ActiveMQ Classic's OpenWire."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from jmsclient.destination import Queue
from jmsclient.errors import ConfigurationError, JmsClientError, ResourceAllocationError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Endpoint
from jmsclient_jvm.profiles.base import Profile

DEFAULT_PORT = 61616


class ArtemisProfile(Profile):
    """The profile for Artemis's core client, with URLs such as `artemis://host:61616`."""

    schemes = ("artemis",)
    packages = ("org.apache.activemq.artemis.",)
    internal_properties = ("__AMQ_CID", "_AMQ_SCHED_DELIVERY", "_AMQ_LARGE_SIZE", "_AMQ_ROUTING_TYPE")
    overfetches_after_timeout = True
    short_waits_keep_order = True
    individual_acknowledge = (101, "getCoreMessage.acknowledge")  # The core client buffers these acknowledgements until the commit.

    def parameters(self, endpoint: Endpoint) -> dict[str, str]:
        return _parameters(endpoint, "org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory")

    def configure(self, factory: Any) -> None:
        factory.setConsumerWindowSize(0)
        factory.setReconnectAttempts(0)

    def enable_prefetch(self, factory: Any) -> None:
        factory.setConsumerWindowSize(1 << 20)

    def prefetches(self, factory: Any) -> bool:
        return bool(factory.getConsumerWindowSize())

    def acknowledgement_transaction(self, session: Any) -> Any:
        # Use reflection, because the JMS interface hides `getCoreSession`.
        return session.getClass().getMethod("getCoreSession").invoke(session)

    def stable_id(self, properties: Mapping[str, Any]) -> str | None:
        """Return the id that the sender gave to an AMQP message, or None.

        Unless that id is a UUID, Artemis generates a new JMSMessageID for each delivery.
        """
        native_id = properties.get("NATIVE_MESSAGE_ID")
        return native_id if isinstance(native_id, str) and not native_id.startswith("ID:AMQP_UUID:") else None

    def error(self, exception: Any, text: str) -> JmsClientError | None:
        return ResourceAllocationError(text) if "SESSION_CREATION_REJECTED" in text else None


class OpenWireProfile(Profile):
    """The profile for ActiveMQ Classic's OpenWire client, with URLs such as `openwire://host:61616`."""

    schemes = ("openwire",)
    packages = ("org.apache.activemq.ActiveMQ",)
    internal_properties = ("AMQ_SCHEDULED_", "scheduledJobId")
    error_destination = Queue("ActiveMQ.DLQ")
    short_waits_keep_order = True

    def parameters(self, endpoint: Endpoint) -> dict[str, str]:
        return _parameters(endpoint, "org.apache.activemq.ActiveMQConnectionFactory")

    def configure(self, factory: Any) -> None:
        factory.getPrefetchPolicy().setQueuePrefetch(0)
        factory.setWatchTopicAdvisories(False)  # otherwise temporary queues need a broker with advisories
        policy = factory.getRedeliveryPolicy()  # by default the client delays redeliveries and gives up after six
        policy.setMaximumRedeliveries(-1)
        policy.setInitialRedeliveryDelay(0)
        policy.setRedeliveryDelay(0)

    def enable_prefetch(self, factory: Any) -> None:
        factory.getPrefetchPolicy().setQueuePrefetch(1000)

    def prefetches(self, factory: Any) -> bool:
        return bool(factory.getPrefetchPolicy().getQueuePrefetch())

    def capabilities(self, detected: Capabilities) -> Capabilities:
        return replace(detected, shared_subscriptions=False, delayed_delivery=True, priorities=False)

    def set_delay(self, producer: Any, message: Any, milliseconds: int) -> None:
        if milliseconds:
            message.setLongProperty("AMQ_SCHEDULED_DELAY", milliseconds)


def _parameters(endpoint: Endpoint, factory: str) -> dict[str, str]:
    server = endpoint.address.strip("/")
    if not server or "/" in server:
        raise ConfigurationError(f"write the URL as {endpoint.scheme}://user:password@host:port?classpath=JARS")
    if ":" not in server.rpartition("]")[2]:
        server += f":{DEFAULT_PORT}"
    return {"factory": factory, "set.brokerURL": f"tcp://{server}", **endpoint.parameters}
