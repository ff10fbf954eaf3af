"""Owns administration of the broker that another process holds: every call of the contract is one question to that process.

Must not know what the calls do: they are made from the contract itself, so that a call that is added there is here too.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

from jmsclient.transport.administration import CALLS, Administration
from jmsclient_embedded.attach.client_connection import ClientConnection

TIMEOUT = 120.0
"""Seconds that a call may take: a move of very many messages takes its time."""


def _proxy_method(name: str) -> Callable[..., Any]:
    method = getattr(Administration, name)
    signature = inspect.signature(method)

    @functools.wraps(method, updated=())  # without the mark of an abstract method
    def call(self: _AdministrationProxy, *positional: Any, **named: Any) -> Any:
        signature.bind(self, *positional, **named)  # a wrong call is a TypeError here, not there
        deadline = self.connection.clock.deadline(TIMEOUT)
        return self.connection.call("administration", deadline, method=name, positional=list(positional), named=named)

    return call


class _AdministrationProxy:
    def __init__(self, connection: ClientConnection) -> None:
        self.connection = connection


_methods = {name: _proxy_method(name) for name in sorted(CALLS)}
_RemoteAdministration = type("RemoteAdministration", (_AdministrationProxy, Administration), _methods)


def remote_administration(connection: ClientConnection) -> Administration:
    """The administration of the broker at the other end of `connection`. Thread-safe."""
    administration: Administration = _RemoteAdministration(connection)
    return administration
