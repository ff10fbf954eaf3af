"""Queries a queue's BOTHRESH, DEFREADA, CURDEPTH and IPPROCS. JMS cannot, so this module uses the IBM MQ classes for Java."""

from __future__ import annotations

import math
import re
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from typing import Any

import jpype

from jmsclient.options import DefaultReadAhead
from jmsclient.transport.contract import Endpoint
from jmsclient_jvm.profiles.ibm_mq_reasons import is_connection_lost
from jmsclient_jvm.runtime import attach_thread, detach_thread
from jmsclient_jvm.threads import JavaThread

DEFAULT_PORT = 1414
SLOW_SEARCH = 1.0
"""Seconds from which a search through several hosts has probably waited for a dead one."""
FAILED_SEARCH_TTL = 60.0
"""Seconds before a slow search that found no queue manager is repeated."""
_CONNECTION_NAME = re.compile(r"([^\s,()]+)\s*(?:\((\d+)\))?")
_READ_AHEAD_VALUES = {0: DefaultReadAhead.NO, 1: DefaultReadAhead.YES, 2: DefaultReadAhead.DISABLED}  # MQREADA_*


class Inquirer:
    """Connects for the inquiries of one JMS connection, one inquiry at a time. Thread-safe.

    An inquiry usually has a connection of its own, so that it occupies no conversation for long. But each dead host in a list or a
    channel table costs the connect timeout. So the result of a slow search, a connection or a failure, serves later inquiries too.
    `manager_name` replaces the factory's name of the queue manager, which may be blank or name a group.
    With `is_periodic`, the inquiries recur every few seconds, so each connection is kept.
    """

    def __init__(self, manager_name: str | None = None, *, is_periodic: bool = False) -> None:
        self._manager_name = manager_name
        self._is_periodic = is_periodic
        self._lock = threading.Lock()  # held during an inquiry, so that the others wait for the result of its search
        self._manager: Any = None
        self._keeps_manager = False
        self._search_after = -math.inf
        self._is_closed = False

    def inquire(self, factory: Any, queue: str, endpoint: Endpoint, selector: str) -> int | None:
        """Return a queue's attribute, or None if no queue manager is reached. Raises Java exceptions."""
        constants = jpype.JClass("com.ibm.mq.constants.MQConstants")
        with self._lock:
            if self._manager is not None:
                try:
                    return self._read(queue, selector, constants)
                except jpype.JException as exception:
                    if not is_connection_lost(exception):
                        raise
            self._search(factory, endpoint, constants)
            return None if self._manager is None else self._read(queue, selector, constants)

    def close(self) -> None:
        """Close a kept connection in the background, because its host may have died meanwhile."""

        def disconnect() -> None:
            attach_thread()
            try:
                with self._lock:
                    self._disconnect()
            finally:
                detach_thread()

        self._is_closed = True
        if self._lock.locked() or self._manager is not None:
            JavaThread("inquiry", disconnect, lambda: None).start()

    def _search(self, factory: Any, endpoint: Endpoint, constants: Any) -> None:
        clock = endpoint.clock
        if self._is_closed or clock.monotonic() < self._search_after:
            return
        addresses = list(_connection_arguments(factory, self._manager_name or factory.getQueueManager(), endpoint, constants))
        has_alternatives = len(addresses) > 1 or factory.getCCDTURL() is not None
        start = clock.monotonic()
        self._manager = _connect_to_first(addresses)
        is_slow = has_alternatives and clock.monotonic() - start >= SLOW_SEARCH
        self._keeps_manager = is_slow or self._is_periodic
        if is_slow and self._manager is None:
            self._search_after = clock.monotonic() + FAILED_SEARCH_TTL

    def _read(self, queue: str, selector: str, constants: Any) -> int:
        values = jpype.JInt[1]
        try:
            java_queue = self._manager.accessQueue(queue, constants.MQOO_INQUIRE | constants.MQOO_FAIL_IF_QUIESCING)
            try:
                java_queue.inquire(jpype.JInt[:]([getattr(constants, selector)]), values, jpype.JByte[0])
            finally:
                if self._keeps_manager:  # otherwise the disconnect closes the queue
                    java_queue.close()
        except jpype.JException as exception:
            if is_connection_lost(exception):
                self._keeps_manager = False
            raise
        finally:
            if not self._keeps_manager:
                self._disconnect()
        return int(values[0])

    def _disconnect(self) -> None:
        manager, self._manager = self._manager, None
        if manager is not None:
            with suppress(jpype.JException):
                manager.disconnect()


def backout_threshold(factory: Any, queue: str, endpoint: Endpoint, inquirer: Inquirer | None = None) -> int | None:
    """Return the queue's BOTHRESH, or None if the queue manager does not report it, as for an alias queue."""
    return _inquire(factory, queue, endpoint, "MQIA_BACKOUT_THRESHOLD", inquirer)


def default_read_ahead(factory: Any, queue: str, endpoint: Endpoint, inquirer: Inquirer | None = None) -> DefaultReadAhead:
    """Return the queue's DEFREADA. It has its own inquiry, because an alias queue reports it but not BOTHRESH."""
    value = _inquire(factory, queue, endpoint, "MQIA_DEF_READ_AHEAD", inquirer)
    return DefaultReadAhead.UNKNOWN if value is None else _READ_AHEAD_VALUES.get(value, DefaultReadAhead.UNKNOWN)


def current_depth(factory: Any, queue: str, endpoint: Endpoint, inquirer: Inquirer | None = None) -> int | None:
    """Return the queue's CURDEPTH, or None if the queue manager does not report it, as for an alias queue."""
    depth = _inquire(factory, queue, endpoint, "MQIA_CURRENT_Q_DEPTH", inquirer)
    return None if depth is None or depth < 0 else depth


def open_input_count(factory: Any, queue: str, endpoint: Endpoint, inquirer: Inquirer) -> int | None:
    """Return the number of the queue's consumers, or None if the queue manager does not report it, as for an alias queue."""
    count = _inquire(factory, queue, endpoint, "MQIA_OPEN_INPUT_COUNT", inquirer)
    return None if count is None or count < 0 else count


def connection_names(factory: Any) -> list[tuple[str, int]]:
    """Return the hosts and ports of a factory that has no channel definition table."""
    return [(host, int(port or DEFAULT_PORT)) for host, port in _CONNECTION_NAME.findall(str(factory.getConnectionNameList()))]


def _inquire(factory: Any, queue: str, endpoint: Endpoint, selector: str, inquirer: Inquirer | None) -> int | None:
    with suppress(jpype.JException, TypeError):  # TypeError: the IBM MQ classes for Java are missing
        if inquirer is not None:
            return inquirer.inquire(factory, queue, endpoint, selector)
        with closing(Inquirer()) as single_use:
            return single_use.inquire(factory, queue, endpoint, selector)
    return None


def _connect_to_first(addresses: Iterable[tuple[Any, ...]]) -> Any:
    """Return the first queue manager that accepts the connection, or None."""
    for arguments in addresses:
        with suppress(jpype.JException):  # this address may be a standby instance, so try the next address
            return _connect(*arguments)
    return None


def _connect(*arguments: Any) -> Any:
    return jpype.JClass("com.ibm.mq.MQQueueManager")(*arguments)


def _connection_arguments(factory: Any, name: Any, endpoint: Endpoint, constants: Any) -> Iterator[tuple[Any, ...]]:
    """Yield the arguments of MQQueueManager for each address that the factory names."""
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
