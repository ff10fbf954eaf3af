"""Creates, shares and closes the brokers of this process.

`embedded:` names one broker per process, and `embedded:NAME` one broker per name. An in-memory broker lives until the process
exits. A broker with a store ends with its last local connection, even if other processes are attached. Brokers are also keyed by
clock, so a test with its own clock never shares a broker with another test.

Lock order: while holding the registry's lock, take only the lock of a newly created broker.
"""

from __future__ import annotations

import atexit
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.errors import ConfigurationError
from jmsclient.system.fork import after_fork
from jmsclient_embedded.broker.core import Broker
from jmsclient_embedded.parameters import BrokerParameters, parse_parameters
from jmsclient_embedded.store.database import Store

if TYPE_CHECKING:
    from jmsclient_embedded.attach.server import AttachServer

_Key = tuple[str, Clock]
EXIT_TIMEOUT = 5.0
"""The seconds to wait for each store to close when the process exits."""

_lock = threading.Lock()  # guards the five dicts below
_brokers: dict[_Key, Broker] = {}
_parameters: dict[Broker, BrokerParameters] = {}
_user_counts: dict[Broker, int] = {}
_ending: dict[_Key, Broker] = {}
_servers: dict[Broker, AttachServer] = {}


def open_broker(name: str, parameters: Mapping[str, str] | None = None, clock: Clock = SYSTEM_CLOCK) -> Broker:
    """Return the broker with this name, creating it if necessary. For a broker with a store, pair this with `release_broker`.

    `parameters` are the URL's parameters. For an existing broker they must be empty or equal to the original parameters.

    Raises:
        ConfigurationError: The parameters are invalid or differ from those of the existing broker.
        StoreError: The store cannot be opened.
    """
    requested = parse_parameters(parameters or {})
    key = (name or (str(requested.store) if requested.store is not None else ""), clock)
    while True:
        with _lock:
            ending = _ending.get(key)
            if ending is None:
                broker, server = _get_or_create(key, name, requested, has_parameters=bool(parameters))
                break
        _end(ending, None)
        with _lock:
            _ending.pop(key, None)
    if server is not None:
        server.start()
    return broker


def _get_or_create(
    key: _Key, name: str, requested: BrokerParameters, *, has_parameters: bool
) -> tuple[Broker, AttachServer | None]:
    broker = _brokers.get(key)
    server = None
    if broker is None:
        store = None if requested.store is None else Store(requested.store)
        try:
            broker = Broker(name, requested.defaults, key[1], store, requested.startup, requested.scan_interval)
        except BaseException:
            if store is not None:
                store.close()
            raise
        _brokers[key] = broker
        _parameters[broker] = requested
        _user_counts[broker] = 0
        # A snapshot store is a temporary copy that would lose the sends of an attached process, so it gets no attach server.
        if store is not None and not store.is_snapshot:
            from jmsclient_embedded.attach.server import create_attach_server  # imported late because only a store needs it

            server = create_attach_server(broker, requested)
            if server is not None:
                _servers[broker] = server
    elif has_parameters and _parameters[broker] != requested:
        raise ConfigurationError(f"embedded:{name} is open in this process with other parameters; use the same, or none")
    _user_counts[broker] += 1
    return broker, server


def release_broker(broker: Broker, deadline: float | None = None) -> None:
    """Release one reference to a broker. The last release closes a broker that is private or has a store."""
    with _lock:
        if broker not in _user_counts:
            return
        _user_counts[broker] -= 1
        stays_open = broker.store is None and not _parameters[broker].private
        if _user_counts[broker] > 0 or stays_open:
            return
        key = _forget(broker)
        _ending[key] = broker
    _end(broker, deadline)
    with _lock:
        if broker.ended and _ending.get(key) is broker:
            del _ending[key]


def _forget(broker: Broker) -> _Key:
    key = next(key for key, candidate in _brokers.items() if candidate is broker)
    del _brokers[key], _user_counts[broker], _parameters[broker]
    return key


def _end(broker: Broker, deadline: float | None) -> None:
    """Close a broker. Do not call this under the registry's lock.

    Attached clients are disconnected first, so that the store records their requeued messages.
    """
    server = _servers.get(broker)
    if server is not None:
        server.close(broker.clock.remaining(deadline))
        _servers.pop(broker, None)
    broker.close(deadline)


def _close_stores() -> None:
    with _lock:
        brokers = [*_brokers.values(), *_ending.values()]
    for broker in brokers:
        if broker.store is not None:
            _end(broker, broker.clock.deadline(EXIT_TIMEOUT))


def _forget_after_fork() -> None:
    """Disown all brokers in a forked child, because their threads and files belong to the parent."""
    global _lock
    _lock = threading.Lock()
    for broker in [*_brokers.values(), *_ending.values()]:
        broker.disown()
    for server in _servers.values():
        server.disown()
    for registry in (_brokers, _parameters, _user_counts, _ending, _servers):
        registry.clear()


atexit.register(_close_stores)
after_fork(_forget_after_fork)
