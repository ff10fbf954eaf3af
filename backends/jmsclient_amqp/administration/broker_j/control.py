"""Runs operations on the objects of Qpid Broker-J through its management node.

Responses have HTTP status codes. Based on the observed behaviour of Broker-J 9.2.
"""

from __future__ import annotations

import calendar
import json
import time
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError, JmsClientError, UnsupportedFeatureError
from jmsclient_amqp.administration.management_node import BULK_TIMEOUT, REQUEST_TIMEOUT, BrokerAttributes, ManagementNode, Request
from jmsclient_amqp.connection.context import AmqpContext

QUEUE: Final = "org.apache.qpid.Queue"
EXCHANGE: Final = "org.apache.qpid.Exchange"
CONSUMER: Final = "org.apache.qpid.Consumer"
CONNECTION: Final = "org.apache.qpid.Connection"
CONFLICT: Final = 409
_BULK_OPERATIONS: Final = ("getMessageInfo", "moveMessages", "clearQueue", "DELETE")
_REQUIRED_PERMISSIONS: Final = "to administer Broker-J, a user needs `CREATE`, `UPDATE`, `DELETE`, `INVOKE` and `PURGE` on `QUEUE`"
_ERRORS: Final[Mapping[int, type[JmsClientError]]] = {
    400: ConfigurationError,
    403: ConfigurationError,
    404: InvalidDestinationError,
    409: IllegalStateError,
    501: UnsupportedFeatureError,
}


class BrokerJReply(NamedTuple):
    """A management response whose status is below 300 or was explicitly allowed."""

    status: int
    body: Any


class BrokerJControl:
    """The management client of one connection. Thread-safe."""

    def __init__(self, context: AmqpContext) -> None:
        self._node = ManagementNode(context, "$management", _REQUIRED_PERMISSIONS)

    def request(
        self, operation: str, body: Mapping[str, Any] | None = None, *allowed_statuses: int, **properties: Any
    ) -> BrokerJReply:
        """Send a request and return its response. An error status raises the matching error unless it is in `allowed_statuses`."""
        timeout = BULK_TIMEOUT if operation in _BULK_OPERATIONS else REQUEST_TIMEOUT
        response = self._node.call(Request({"operation": operation, **properties}, dict(body or {}), timeout))[0]
        status = int(response.properties.get("statusCode", 500))
        if status < 300 or status in allowed_statuses:
            return BrokerJReply(status, _as_attributes(response.body))
        reason = str(response.properties.get("statusDescription"))
        description = f"{operation} of {properties.get('key', properties.get('entityType', 'the broker'))}"
        kind = _ERRORS.get(status, IllegalStateError)
        if status == 403 or "ermission" in reason:  # Broker-J reports an unauthorised update or delete as a server error.
            raise ConfigurationError(
                f"{description}: the broker refused it; {_REQUIRED_PERMISSIONS}. Response: {reason} ({status})"
            )
        raise kind(f"{description}: the broker refused it: {reason} ({status})")

    def call_queue(self, queue: str, operation: str, body: Mapping[str, Any] | None = None, /, **arguments: Any) -> Any:
        """Run an operation on a queue and return the response body. List arguments are sent as JSON."""
        texts = {name: json.dumps(value) if isinstance(value, list) else value for name, value in arguments.items()}
        path = queue.replace("/", "\\/")  # the queue of a subscription has slashes in its name
        return self.request(operation, body, type=QUEUE, index="object-path", key=path, **texts).body

    def query(self, kind: str | None, *attributes: str) -> list[dict[str, Any]]:
        """Return these attributes for every object of type `kind`.

        If `kind` is None, query all types, which is the only way to find connections.
        """
        type_filter = {} if kind is None else {"entityType": kind}
        response = self.request(
            "QUERY", {"attributeNames": list(attributes)}, type="org.amqp.management", identity="self", **type_filter
        ).body
        return [BrokerAttributes(zip(response["attributeNames"], row, strict=True)) for row in response["results"]]

    def statistics(self, queue: str, *names: str) -> dict[str, int]:
        """Return the named statistics of a queue."""
        values = self.call_queue(queue, "getStatistics", statistics=list(names))
        return {name: int(values[name]) for name in names}

    def statistic(self, queue: str, name: str) -> int:
        """Return one statistic of a queue."""
        return self.statistics(queue, name)[name]


def _as_attributes(body: Any) -> Any:
    """Wrap a map, or each map in a list, in `BrokerAttributes`, so that a missing key raises a clear error."""
    if isinstance(body, list):
        return [_as_attributes(item) for item in body]
    return BrokerAttributes(body) if isinstance(body, dict) else body


def parse_timestamp(text: Any) -> float | None:
    """Convert a Broker-J timestamp to Unix seconds. Return None if it is malformed or its zone is not UTC."""
    try:
        weekday, month, day, clock, zone, year = str(text).split()
        if zone not in ("UTC", "GMT"):
            return None
        return float(calendar.timegm(time.strptime(f"{weekday} {month} {day} {clock} {year}", "%a %b %d %H:%M:%S %Y")))
    except ValueError:
        return None
