"""The profile for Oracle WebLogic JMS."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import jpype
from cachetools import LRUCache

from jmsclient.destination import Destination
from jmsclient.errors import DestinationPausedError, JmsClientError, UnsupportedFeatureError
from jmsclient.transport.capabilities import UNIT_OF_ORDER, Capabilities
from jmsclient.transport.contract import Endpoint
from jmsclient_jvm.profiles.base import Profile
from jmsclient_jvm.profiles.urls import jndi_parameters, servers
from jmsclient_jvm.profiles.weblogic_members import MemberBrowsers, MemberConsumers, QueueMembers, is_pause

TRANSACTION_TIMEOUT = 3600.0
"""The default time in seconds after which WebLogic rolls a transacted session back."""
_PORTS = {"t3": 7001, "t3s": 7002}
_MAX_RECEIVED_DESTINATIONS = 4096


class WebLogicProfile(Profile):
    """The profile for WebLogic's client, with URLs such as `t3://host:7001,host:7001` or `t3s://host:7002`."""

    schemes = tuple(_PORTS)
    packages = ("weblogic.",)
    own_ids = r"ID:\w?<[-\d.]+>"

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards `_received`
        self._received: LRUCache[Destination, Any] = LRUCache(_MAX_RECEIVED_DESTINATIONS)
        """The Java destinations of recently received reply addresses.

        Their names are not JNDI names, so they cannot be looked up.
        """
        self._environment: Mapping[str, str] = {}
        self._members_lock = threading.Lock()  # guards `_members`, and is held until a queue's members are known
        self._members: dict[str, QueueMembers] = {}

    def parameters(self, endpoint: Endpoint) -> dict[str, str]:
        scheme = endpoint.scheme
        cluster = ",".join(f"{host}:{port}" for host, port in servers(scheme, endpoint.address, _PORTS[scheme]))
        parameters = jndi_parameters(endpoint, "weblogic.jndi.WLInitialContextFactory", f"{scheme}://{cluster}")
        return {"factory": "weblogic.jms.ConnectionFactory"} | parameters

    def connected(self, connection: Any) -> None:
        with suppress(AttributeError, jpype.JException):  # Oracle has deprecated this call along with the client's reconnection
            _uncast(connection).setReconnectPolicy("none")
        self._default_units = jpype.java.util.Collections.synchronizedMap(jpype.java.util.WeakHashMap())

    def disconnected(self) -> None:
        for members in self._members.copy().values():
            members.close()

    def capabilities(self, detected: Capabilities) -> Capabilities:
        return replace(detected, hold_limit=TRANSACTION_TIMEOUT, delayed_delivery=True, order_property=UNIT_OF_ORDER)

    def prefetches(self, factory: Any) -> bool:
        """Assume the default, because a client cannot read the factory's prefetch mode for synchronous consumers."""
        return False

    def error(self, exception: Any, text: str) -> JmsClientError | None:
        return DestinationPausedError(f"{text}; retry after the destination is resumed") if is_pause(exception) else None

    def enter_thread(self, environment: Mapping[str, str]) -> Any:
        """Open a JNDI context, because WebLogic authorises each call as the user of the calling thread's context."""
        self._environment = environment
        return jpype.JClass("javax.naming.InitialContext")(jpype.java.util.Hashtable(dict(environment))) if environment else None

    def java_destination(self, session: Any, context: Any, destination: Destination, *, takes: bool) -> Any:
        with self._lock:
            received = self._received.get(destination)
        if received is not None:
            return received
        if context is not None and _is_jndi_name(destination):
            destination = replace(destination, jndi=True)
        return super().java_destination(session, context, destination, takes=takes)

    def open_consumer(self, session: Any, source: Any, destination: Destination, selector: str | None) -> Any:
        api = jpype.JPackage(type(session).__name__.removesuffix(".Session"))
        open_member = partial(super().open_consumer, session, destination=destination, selector=selector)
        if (members := self._members_of(destination)).is_physical or not self.is_queue(api, source):
            return open_member(source)
        return api.MessageConsumer @ jpype.JProxy(api.MessageConsumer, inst=MemberConsumers(members, source, open_member))

    def open_browser(self, session: Any, source: Any, destination: Destination, selector: str | None) -> Any:
        open_member = partial(super().open_browser, session, destination=destination, selector=selector)
        return MemberBrowsers([open_member(member) for member in self._members_of(destination).available.values() or [source]])

    def check_topic(self, topic: Destination) -> None:
        if members := self._members_of(topic).partitions:
            raise UnsupportedFeatureError(
                f"{topic.name} is a partitioned distributed topic, so a subscriber would get the messages of only one member; "
                f"subscribe to each member (now {', '.join(members)}), or set the topic's forwarding policy to Replicated"
            )

    def _members_of(self, destination: Destination) -> QueueMembers:
        if not (self._environment and _is_jndi_name(destination)):
            return QueueMembers(destination.name)
        with self._members_lock:
            if (members := self._members.get(destination.name)) is None:
                members = self._members[destination.name] = QueueMembers(destination.name)
                members.watch(self._environment)
            return members

    def python_destination(self, destination: Any, *, is_queue: bool) -> Destination:
        translated = super().python_destination(destination, is_queue=is_queue)
        with self._lock:
            self._received[translated] = destination
        return translated

    def prepare_send(self, producer: Any, message: Any, properties: Mapping[str, Any]) -> None:
        """Apply the message's unit of order to the producer, or restore the connection factory's default unit."""
        producer = _uncast(producer)
        overridden = self._default_units.containsKey(producer)
        if (unit := properties.get(UNIT_OF_ORDER)) is not None:
            if not overridden:
                self._default_units.put(producer, producer.getUnitOfOrder())
            producer.setUnitOfOrder(str(unit))
        elif overridden:
            producer.setUnitOfOrder(self._default_units.remove(producer))

    def set_delay(self, producer: Any, message: Any, milliseconds: int) -> None:
        _uncast(producer).setTimeToDeliver(milliseconds or -1)  # -1 restores the connection factory's default


def _is_jndi_name(destination: Destination) -> bool:
    # A name of the form Server/Module!Queue is passed to createQueue instead.
    return destination.jndi or "!" not in destination.name


def _uncast(java_object: Any) -> Any:
    """Undo a cast to a JMS interface, which hides the vendor's methods. JPype gives a returned object its runtime type."""
    return jpype.java.util.Objects.requireNonNull(java_object)
