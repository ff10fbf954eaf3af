"""Maps the transport contract's outcomes to AMQP outcomes for each broker product.

The flags of `modified` are always written. A broker without `modified` gets `released`, or `rejected` if the message must not
be redelivered.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from jmsclient.message.dead_letter import ERROR_TEXT, ERROR_TYPE
from jmsclient.transport.brokers.default_outcome import FAILED, UNDELIVERABLE_HERE, DefaultOutcome
from jmsclient.transport.contract import Outcome, Verb
from jmsclient_amqp.engine.delivery_states import ACCEPT, RELEASE, DeliveryState, modified, rejected
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.products.profiles import ProductProfile

_DELIVERY_FAILED: Final = modified(failed=True, undeliverable=False)
_UNDELIVERABLE_HERE: Final = modified(failed=True, undeliverable=True)
_ACCEPT_EXPIRED: Final = DeliveryState(*ACCEPT)
"""The accepted state for an expired message, which is discarded even if the session's transaction rolls back.

The receiver enlists only the object `ACCEPT` in a transaction. This equal but distinct object bypasses that check.
"""
_REJECT_CONDITION: Final = "jmsclient:rejected"


def state_of(outcome: Outcome, product: ProductProfile) -> DeliveryState:
    """Return the delivery state that expresses an outcome for this broker product."""
    match outcome.verb:
        case Verb.ACCEPT:
            return ACCEPT
        case Verb.RELEASE:
            return RELEASE
        case Verb.RETRY:
            return _DELIVERY_FAILED if product.modified else RELEASE
        case Verb.RETRY_ELSEWHERE:
            return _UNDELIVERABLE_HERE if product.supports_undeliverable_here else _DELIVERY_FAILED if product.modified else RELEASE
        case Verb.DEAD_LETTER:
            return _service_bus_rejected(outcome) if product.peek_lock else _rejected(outcome.reason or "")
        case Verb.EXPIRE:
            return _UNDELIVERABLE_HERE if product.supports_undeliverable_here else _ACCEPT_EXPIRED


def state_of_default(outcome: DefaultOutcome, product: ProductProfile) -> DeliveryState:
    """Return the delivery state for messages that a consumer with this default outcome has received (DO-1)."""
    if outcome.flags is None or not product.modified:
        return RELEASE
    return modified(
        failed=FAILED in outcome.flags, undeliverable=UNDELIVERABLE_HERE in outcome.flags and product.supports_undeliverable_here
    )


def _service_bus_rejected(outcome: Outcome) -> DeliveryState:
    """Return the rejected state for Service Bus, which stores the error's info map as properties of the dead letter."""
    reason = (outcome.reason or "rejected")[:1024]
    error = [outcome.properties.get(name) for name in (ERROR_TYPE, ERROR_TEXT)]
    description = ": ".join(str(part) for part in error if part)[:1024] or reason
    info = {**outcome.properties, "DeadLetterReason": reason, "DeadLetterErrorDescription": description}
    return rejected(Condition("com.microsoft:dead-letter", description, info))


@lru_cache(maxsize=64)
def _rejected(reason: str) -> DeliveryState:
    return rejected(Condition(_REJECT_CONDITION, reason[:1024]))
