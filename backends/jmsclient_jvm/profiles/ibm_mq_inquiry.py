"""Queries a queue's BOTHRESH. JMS has no such call, so this module briefly connects through the IBM MQ classes for Java."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import jpype

from jmsclient.transport.contract import Endpoint

DEFAULT_PORT = 1414
_CONNECTION_NAME = re.compile(r"([^\s,()]+)\s*(?:\((\d+)\))?")


def backout_threshold(factory: Any, queue: str, endpoint: Endpoint) -> int | None:
    """Return the queue's BOTHRESH, or None if the queue manager does not report it, as for an alias queue."""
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
                java_queue.inquire(jpype.JInt[:]([constants.MQIA_BACKOUT_THRESHOLD]), values, jpype.JByte[0])
                return int(values[0])
            finally:
                manager.disconnect()
    return None


def _connect(*arguments: Any) -> Any:
    return jpype.JClass("com.ibm.mq.MQQueueManager")(*arguments)


def _connection_arguments(factory: Any, endpoint: Endpoint, constants: Any) -> Iterator[tuple[Any, ...]]:
    """Yield the arguments of MQQueueManager for each address that the factory names."""
    name, is_client = factory.getQueueManager(), factory.getTransportType() != 0
    shared = {
        constants.TRANSPORT_PROPERTY: constants.TRANSPORT_MQSERIES_CLIENT if is_client else constants.TRANSPORT_MQSERIES_BINDINGS,
        constants.USER_ID_PROPERTY: endpoint.username,
        constants.PASSWORD_PROPERTY: endpoint.password,
        constants.APPNAME_PROPERTY: factory.getAppName(),
        constants.SSL_SOCKET_FACTORY_PROPERTY: factory.getSSLSocketFactory(),
    }
    if (table := factory.getCCDTURL()) is not None:
        yield name, _hashtable(shared), table
        return
    shared |= {
        constants.CHANNEL_PROPERTY: factory.getChannel(),
        constants.SSL_CIPHER_SUITE_PROPERTY: factory.getSSLCipherSuite(),
        constants.SSL_PEER_NAME_PROPERTY: factory.getSSLPeerName(),
    }
    for host, port in _CONNECTION_NAME.findall(str(factory.getConnectionNameList())):
        address = {constants.HOST_NAME_PROPERTY: host, constants.PORT_PROPERTY: jpype.java.lang.Integer(int(port or DEFAULT_PORT))}
        yield name, _hashtable(shared | address)


def _hashtable(entries: dict[Any, Any]) -> Any:
    return jpype.java.util.Hashtable({name: value for name, value in entries.items() if value})
