"""Operations and attributes of Artemis's management as calls: a resource, what to do with it, arguments; then its value, or its no.

The arguments travel as a JSON text, the result as one in a list, and a result that is a structure as a text once more. Source: what
Artemis 2.40 was seen to do.
"""

from __future__ import annotations

import json
from typing import Any, Final, cast

from jmsclient.errors import IllegalStateError, MessageFormatError
from jmsclient_amqp.administration.artemis.vocabulary import ADDRESS, REQUIRED_PERMISSIONS, refusal
from jmsclient_amqp.administration.management_node import (
    BULK_TIMEOUT,
    REQUEST_TIMEOUT,
    BrokerAttributes,
    ManagementNode,
    Request,
    Response,
)
from jmsclient_amqp.connection.context import AmqpContext

BROKER: Final = "broker"
_PAGE_SIZE: Final = 1000
_NULL_POINTER_TEXT: Final = "Cannot invoke"
"""How Java says that there is nothing where something was."""
_MAX_RETRIES: Final = 5
_BULK_OPERATIONS: Final = ("moveMessages", "removeMessages", "destroyQueue")


class ArtemisControl:
    """Speaks to the broker of one connection; from any thread. Every call raises what the broker's no stands for, and
    ConfigurationError without the rights."""

    def __init__(self, context: AmqpContext) -> None:
        self._node = ManagementNode(context, ADDRESS, REQUIRED_PERMISSIONS)

    def call(self, resource: str, operation: str, *arguments: Any) -> Any:
        """The result of an operation."""
        timeout = BULK_TIMEOUT if operation in _BULK_OPERATIONS else REQUEST_TIMEOUT
        request = Request({"_AMQ_ResourceName": resource, "_AMQ_OperationName": operation}, json.dumps(arguments), timeout)
        return _result_of(f"{operation} of {resource}", self._node.call(request)[0])

    def call_json(self, resource: str, operation: str, *arguments: Any) -> Any:
        """The result of an operation that answers with a JSON text."""
        return _parse_json(self.call(resource, operation, *arguments))

    def read(self, resource: str, *attributes: str) -> list[Any]:
        """The values of these attributes, asked for all at once."""
        requests = [Request({"_AMQ_ResourceName": resource, "_AMQ_Attribute": name}, "[]") for name in attributes]
        responses = self._node.call(*requests)
        return [_result_of(f"{name} of {resource}", response) for name, response in zip(attributes, responses, strict=True)]

    def list_all(self, operation: str, field: str = "", value: str = "") -> list[dict[str, Any]]:
        """All that an operation of the broker lists, or those whose `field` has that value. Every value in it is a text."""
        query = json.dumps({"field": field, "operation": "EQUALS", "value": value}) if field else ""
        entries: list[dict[str, Any]] = []
        page = 0
        while True:
            page += 1
            response = self._fetch_page(operation, query, page)
            entries += response["data"]
            if len(response["data"]) < _PAGE_SIZE:
                return entries

    def _fetch_page(self, operation: str, query: str, page: int) -> dict[str, Any]:
        """The broker stumbles over what ends while it lists, such as a session: then it is asked again."""
        for _ in range(_MAX_RETRIES):
            try:
                return cast("dict[str, Any]", self.call_json(BROKER, operation, query, page, _PAGE_SIZE))
            except IllegalStateError as error:
                if _NULL_POINTER_TEXT not in str(error):
                    raise
        return cast("dict[str, Any]", self.call_json(BROKER, operation, query, page, _PAGE_SIZE))


def _result_of(description: str, response: Response) -> Any:
    value = _parse_json(response.body)[0] if response.body else None
    if not response.properties.get("_AMQ_OperationSucceeded"):
        raise refusal(description, str(value))
    return value


def _parse_json(text: Any) -> Any:
    try:
        return json.loads(text, object_hook=BrokerAttributes)
    except (TypeError, ValueError, RecursionError) as error:
        raise MessageFormatError(f"the broker's management response is not valid JSON: {text!r:.200}") from error
