"""Forwards each administration call as a request to the process that holds the store.

The methods are generated from `Administration`, so a method that is added to that class is forwarded automatically.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

from jmsclient.transport.administration import CALLS, Administration
from jmsclient_embedded.attach.client_connection import ClientConnection

CALL_TIMEOUT = 120.0
"""The timeout of an administration call in seconds. It is long because moving many messages is slow."""


def _proxy_method(name: str) -> Callable[..., Any]:
    method = getattr(Administration, name)
    signature = inspect.signature(method)

    @functools.wraps(method, updated=())  # do not copy `__isabstractmethod__`
    def call(self: _AdministrationProxy, *positional: Any, **named: Any) -> Any:
        signature.bind(self, *positional, **named)  # raise TypeError for wrong arguments in the client, not in the server
        deadline = self.connection.clock.deadline(CALL_TIMEOUT)
        return self.connection.call("administration", deadline, method=name, positional=list(positional), named=named)

    return call


class _AdministrationProxy:
    def __init__(self, connection: ClientConnection) -> None:
        self.connection = connection


_methods = {name: _proxy_method(name) for name in sorted(CALLS)}
_RemoteAdministrationProxy = type("RemoteAdministration", (_AdministrationProxy, Administration), _methods)


def remote_administration(connection: ClientConnection) -> Administration:
    """Return a thread-safe proxy that administers the broker at the other end of `connection`."""
    administration: Administration = _RemoteAdministrationProxy(connection)
    return administration
