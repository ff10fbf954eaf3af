"""Queries a queue's BOTHRESH, DEFREADA and CURDEPTH. JMS cannot, so this module connects through the IBM MQ classes for Java."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import jpype

from jmsclient.options import DefaultReadAhead
from jmsclient.transport.contract import Endpoint

DEFAULT_PORT = 1414
_CONNECTION_NAME = re.compile(r"([^\s,()]+)\s*(?:\((\d+)\))?")
_READ_AHEAD_VALUES = {0: DefaultReadAhead.NO, 1: DefaultReadAhead.YES, 2: DefaultReadAhead.DISABLED}  # MQREADA_*


def backout_threshold(factory: Any, queue: str, endpoint: Endpoint) -> int | None:
    """Return the queue's BOTHRESH, or None if the queue manager does not report it, as for an alias queue."""
    return _inquire(factory, queue, endpoint, "MQIA_BACKOUT_THRESHOLD")


def default_read_ahead(factory: Any, queue: str, endpoint: Endpoint) -> DefaultReadAhead:
    """Return the queue's DEFREADA. It has its own inquiry, because an alias queue reports it but not BOTHRESH."""
    value = _inquire(factory, queue, endpoint, "MQIA_DEF_READ_AHEAD")
    return DefaultReadAhead.UNKNOWN if value is None else _READ_AHEAD_VALUES.get(value, DefaultReadAhead.UNKNOWN)


def current_depth(factory: Any, queue: str, endpoint: Endpoint) -> int | None:
    """Return the queue's CURDEPTH, or None if the queue manager does not report it, as for an alias queue."""
    depth = _inquire(factory, queue, endpoint, "MQIA_CURRENT_Q_DEPTH")
    return None if depth is None or depth < 0 else depth


def connection_names(factory: Any) -> list[tuple[str, int]]:
    """Return the hosts and ports of a factory that has no channel definition table."""
    return [(host, int(port or DEFAULT_PORT)) for host, port in _CONNECTION_NAME.findall(str(factory.getConnectionNameList()))]


def _inquire(factory: Any, queue: str, endpoint: Endpoint, selector: str) -> int | None:
    with suppress(jpype.JException, TypeError):  # TypeError: the IBM MQ classes for Java are missing
        constants = jpype.JClass("com.ibm.mq.constants.MQConstants")
        for arguments in _connection_arguments(factory, endpoint, constants):
            try:
                manager = _connect(*arguments)
            except jpype.JException:  # this address may be a standby instance, so try the next address
                continue
            try:
                values = jpype.JInt[1]
                java_queue = manager.accessQueue(queue, constants.MQOO_INQUIRE | constants.MQOO_FAIL_IF_QUIESCING)
                java_queue.inquire(jpype.JInt[:]([getattr(constants, selector)]), values, jpype.JByte[0])
                return int(values[0])
            finally:
                manager.disconnect()
    return None


def _connect(*arguments: Any) -> Any:
    return jpype.JClass("com.ibm.mq.MQQueueManager")(*arguments)


def _connection_arguments(factory: Any, endpoint: Endpoint, constants: Any) -> Iterator[tuple[Any, ...]]:
    """Yield the arguments of MQQueueManager for each address that the factory names."""
    name = factory.getQueueManager()
    is_client = factory.getTransportType() != 0
    shared = {
        constants.TRANSPORT_PROPERTY: constants.TRANSPORT_MQSERIES_CLIENT if is_client else constants.TRANSPORT_MQSERIES_BINDINGS,
        constants.USER_ID_PROPERTY: endpoint.username or ("" if endpoint.password else None),  # empty for a token
        constants.PASSWORD_PROPERTY: endpoint.password or None,
        constants.USE_MQCSP_AUTHENTICATION_PROPERTY: _uses_mqcsp(factory) if endpoint.password else None,
        constants.APPNAME_PROPERTY: factory.getAppName() or None,
        constants.SSL_SOCKET_FACTORY_PROPERTY: factory.getSSLSocketFactory(),
    }
    if (table := factory.getCCDTURL()) is not None:
        yield name, _hashtable(shared), table
        return
    shared |= {
        constants.CHANNEL_PROPERTY: factory.getChannel() or None,
        constants.SSL_CIPHER_SUITE_PROPERTY: factory.getSSLCipherSuite() or None,
        constants.SSL_PEER_NAME_PROPERTY: factory.getSSLPeerName() or None,
    }
    for host, port in connection_names(factory):
        address = {constants.HOST_NAME_PROPERTY: host, constants.PORT_PROPERTY: jpype.java.lang.Integer(port)}
        yield name, _hashtable(shared | address)


def _uses_mqcsp(factory: Any) -> Any:
    """Return the factory's login mode as a Java Boolean, or None if it has the client's default."""
    name = "XMSC_USER_AUTHENTICATION_MQCSP"
    return jpype.java.lang.Boolean(factory.getBooleanProperty(name)) if factory.propertyExists(name) else None


def _hashtable(entries: dict[Any, Any]) -> Any:
    return jpype.java.util.Hashtable({name: value for name, value in entries.items() if value is not None})
