"""Operations on the objects of Qpid Broker-J as calls, over its management node: what to do, with which object, then its answer.

An answer has a status as HTTP has it. Source: what Broker-J 9.2 was seen to do.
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
    """An answer of Broker-J's management: a status below 300, or one that was expected, and what came with it."""

    status: int
    body: Any


class BrokerJControl:
    """Speaks to the broker of one connection; from any thread."""

    def __init__(self, context: AmqpContext) -> None:
        self._node = ManagementNode(context, "$management", _REQUIRED_PERMISSIONS)

    def request(
        self, operation: str, body: Mapping[str, Any] | None = None, *allowed_statuses: int, **properties: Any
    ) -> BrokerJReply:
        """Raises what says why the broker would not, unless its status is one of `allowed_statuses`."""
        timeout = BULK_TIMEOUT if operation in _BULK_OPERATIONS else REQUEST_TIMEOUT
        response = self._node.call(Request({"operation": operation, **properties}, dict(body or {}), timeout))[0]
        status = int(response.properties.get("statusCode", 500))
        if status < 300 or status in allowed_statuses:
            return BrokerJReply(status, _as_attributes(response.body))
        reason = str(response.properties.get("statusDescription"))
        description = f"{operation} of {properties.get('key', properties.get('entityType', 'the broker'))}"
        kind = _ERRORS.get(status, IllegalStateError)
        if status == 403 or "ermission" in reason:  # an update or delete without the right is an error of the server's
            raise ConfigurationError(
                f"{description}: the broker refused it; {_REQUIRED_PERMISSIONS}. Response: {reason} ({status})"
            )
        raise kind(f"{description}: the broker refused it: {reason} ({status})")

    def call_queue(self, queue: str, operation: str, body: Mapping[str, Any] | None = None, /, **arguments: Any) -> Any:
        """The answer of an operation on a queue. Lists among the arguments travel as JSON."""
        texts = {name: json.dumps(value) if isinstance(value, list) else value for name, value in arguments.items()}
        return self.request(operation, body, type=QUEUE, index="object-path", key=queue, **texts).body

    def query(self, kind: str | None, *attributes: str) -> list[dict[str, Any]]:
        """What every object of a kind has as these attributes; None: of all kinds, for connections are found only so."""
        type_filter = {} if kind is None else {"entityType": kind}
        response = self.request(
            "QUERY", {"attributeNames": list(attributes)}, type="org.amqp.management", identity="self", **type_filter
        ).body
        return [BrokerAttributes(zip(response["attributeNames"], row, strict=True)) for row in response["results"]]

    def statistics(self, queue: str, *names: str) -> dict[str, int]:
        """Numbers of a queue."""
        values = self.call_queue(queue, "getStatistics", statistics=list(names))
        return {name: int(values[name]) for name in names}

    def statistic(self, queue: str, name: str) -> int:
        """One number of a queue."""
        return self.statistics(queue, name)[name]


def _as_attributes(body: Any) -> Any:
    """A map, or a list of maps, by names that are sure to be there."""
    if isinstance(body, list):
        return [_as_attributes(item) for item in body]
    return BrokerAttributes(body) if isinstance(body, dict) else body


def parse_timestamp(text: Any) -> float | None:
    """A time as Broker-J writes it, in seconds since 1970. None where its zone is not known here."""
    try:
        weekday, month, day, clock, zone, year = str(text).split()
        if zone not in ("UTC", "GMT"):
            return None
        return float(calendar.timegm(time.strptime(f"{weekday} {month} {day} {clock} {year}", "%a %b %d %H:%M:%S %Y")))
    except ValueError:
        return None
