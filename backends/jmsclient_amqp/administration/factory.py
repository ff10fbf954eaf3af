"""Selects the administration class for a connection's broker product."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from jmsclient.errors import UnsupportedFeatureError
from jmsclient.transport.contract import TransportSession
from jmsclient_amqp.administration.artemis.administration import ArtemisAdministration
from jmsclient_amqp.administration.broker_j.administration import BrokerJAdministration
from jmsclient_amqp.administration.browser import Browser
from jmsclient_amqp.administration.partial import PartialAdministration
from jmsclient_amqp.administration.rabbitmq import RabbitMQAdministration
from jmsclient_amqp.connection.context import AmqpContext

_BY_PROVIDER: Final[dict[str, Callable[[AmqpContext, Browser], PartialAdministration]]] = {
    "artemis": ArtemisAdministration,
    "broker-j": BrokerJAdministration,
    "rabbitmq-4": RabbitMQAdministration,
}


def administration_of(context: AmqpContext, open_session: Callable[..., TransportSession]) -> PartialAdministration:
    """Create the administration for a connection. Raises UnsupportedFeatureError if the broker product is not supported."""
    kind = _BY_PROVIDER.get(context.product.provider)
    if kind is None:
        raise UnsupportedFeatureError(
            f"administration is not supported for {context.peer.product}; supported brokers: {', '.join(_BY_PROVIDER)}"
        )
    return kind(context, Browser(open_session, context.clock))
