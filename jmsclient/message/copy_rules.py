"""Decides which properties and annotations are kept when a received message is sent again, on every backend.

A *copy* (a dead letter, or a requeued or moved message) is the same message on another destination, and keeps its identity. A
*forward* is a new message that an application creates from a received message. Both keep the producer's data, and drop the *transit
metadata* that controlled or recorded the first delivery. Parking does not send a message, so these rules apply only when a parked
message is sent.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, TypeVar

from jmsclient.errors import MessageFormatError, describe_error
from jmsclient.message.dead_letter import FAILED_RUN, ORIGINAL_DESTINATION, PREFIX

if TYPE_CHECKING:
    from jmsclient.message.conversion import PropertyValue

ORIGINAL_ID: Final = "JMS_jmsclient_original_id"
"""The property that holds a copy's first JMSMessageID, on a provider that assigns a new id to every sent message."""
ROUNDS: Final = "JMS_jmsclient_rounds"
"""The property that counts how often a trigger has dead-lettered a message that was later requeued to it."""
LARGE_SIZE: Final = "_AMQ_LARGE_SIZE"
LARGE_COMPRESSED: Final = "_AMQ_LARGE_COMPRESSED"
FULL_SIZE: Final = "JMS_jmsclient_LARGE_SIZE"
"""The property that replaces Artemis's `LARGE_SIZE` when an incomplete large message is copied.

With `LARGE_SIZE`, the copy would look like a complete large message.
"""

_TRANSIT_METADATA: Final = {
    "jmsclient": (ROUNDS,),
    "JMS": ("JMSXDeliveryCount", "JMSXRcvTimestamp", "JMSXProducerTXID", "JMSXConsumerTXID", "JMSXState"),
    "Artemis": (
        "_AMQ_DUPL_ID", "_AMQ_BRIDGE_DUP", "_AMQ_ROUTING_TYPE", "_AMQ_ROUTE_TO*", "_AMQ_ACK_ROUTE_TO*", "_AMQ_SCALEDOWN_TO*",
        "_AMQ_PREFIX", "_AMQ_AD", "_AMQ_Fed_Hops", "_AMQ_SCHED_DELIVERY", "_AMQ_LARGE_*", "_AMQ_ORIG_*", "_AMQ_ACTUAL_EXPIRY",
        "_AMQ_INGRESS_TIMESTAMP", "_AMQ_VALIDATED_USER", "__AMQ_CID", "__HDR_*", "JMS_AMQP_DA_*", "JMS_AMQP_FirstAcquirer",
        "x-opt-routing-type", "x-opt-ORIG*", "x-opt-ACTUAL-EXPIRY", "x-opt-ingress-time", "x-opt-amq-*", "x-opt-delivery-*",
    ),
    "ActiveMQ Classic": (
        "AMQ_SCHEDULED_*", "AMQ_SCHEDULER_ACTION", "scheduledJobId", "redeliveryDelay", "originalExpiration",
        "dlqDeliveryFailureCause", "JMSActiveMQBroker*", "JMSXGroupFirstForConsumer",
    ),
    "RabbitMQ": (  # RabbitMQ discards a message whose dead-letter history looks like a cycle
        "x-exchange", "x-routing-key", "x-cc", "x-death", "x-opt-deaths", "x-first-death-*", "x-last-death-*", "x-delivery-count",
        "x-acquired-count", "x-stream-offset", "x-opt-rabbitmq-received-time", "x-basic-expiration", "x-delay",
        "x-deduplication-header", "x-received-from", "x-shovelled*", "x-opt-shovel*",
    ),
    "Qpid": ("x-qpid-not-valid-before", "x-qpid.trace"),
    "Service Bus": (
        "x-opt-locked-until", "x-opt-lock-token", "x-opt-scheduled-enqueue-time", "x-opt-enqueued-time", "x-opt-sequence-number",
        "x-opt-enqueue-sequence-number", "x-opt-message-state", "x-opt-deadletter-source",
    ),
    "IBM MQ": (  # Pass_Msg_ID and Pass_Correl_ID are kept, because they are the producer's data and request no report.
        *(f"JMS_IBM_Report_{option}" for option in ("COA", "COD", "Exception", "Expiration", "PAN", "NAN", "Discard_Msg")),
        "JMS_IBM_MQMD_Report", "JMS_IBM_MQMD_Expiry", "JMS_IBM_MQMD_BackoutCount", "JMS_IBM_Retain",
        # The next three properties would hide a copy's MQRFH2 header.
        "JMS_IBM_MQMD_Format", "JMS_IBM_MQMD_CodedCharSetId", "JMS_IBM_MQMD_Encoding",
    ),
    "WebLogic": ("JMS_BEA_DeliveryTime", "JMS_BEA_RedeliveryLimit", "JMS_BEA_DeliveryFailureReason"),
    "OpenMQ": ("JMS_SUN_DMQ_*", "JMS_SUN_COMPRESS*", "JMS_SUN_UNCOMPRESSED_SIZE"),
    "TIBCO EMS": ("JMS_TIBCO_COMPRESS", "JMS_TIBCO_IMPORTED", "JMS_TIBCO_CM_*"),
    "SQS": ("JMS_SQS_DeduplicationId", "JMS_SQS_SequenceNumber"),
}  # fmt: skip
"""The properties and annotations that apply to a single delivery, by broker product. A name that ends in `*` is a prefix."""
_TRANSIT_NAMES: Final = frozenset(name for names in _TRANSIT_METADATA.values() for name in names)
_TRANSIT_PREFIXES: Final = tuple(name[:-1] for name in _TRANSIT_NAMES if name.endswith("*"))
_ANNOTATION_PREFIX: Final = "JMS_AMQP_MA_"
"""Artemis and ActiveMQ Classic show an AMQP annotation to Java clients as a property with this prefix."""

NATIVE_ID: Final = "NATIVE_MESSAGE_ID"
"""The property in which Artemis shows a Java client the id of an AMQP message, whose JMSMessageID can change at each read."""
_ID_PROPERTIES: Final = (ORIGINAL_ID, NATIVE_ID)
"""The properties that hold the sender's message id if a provider has replaced it."""
_PER_SEND_PROPERTIES: Final = frozenset(
    (*_ID_PROPERTIES, "JMSXUserID", "JMSXAppID", "JMS_IBM_PutApplType", "JMS_IBM_PutDate", "JMS_IBM_PutTime", "JMS_TIBCO_SENDER")
)
"""The properties that describe one particular send, such as its user and time. A forward is a new send, so it drops them."""

UNREADABLE: Final = "JMS_jmsclient_unreadable"
"""The property that holds the decoding error."""
_MAX_ERROR_LENGTH: Final = 500

Value = TypeVar("Value")


def is_transit_metadata(name: str) -> bool:
    """Return whether a property or annotation controls or records a single delivery, and so must not be sent again."""
    name = name.removeprefix(_ANNOTATION_PREFIX)
    return name in _TRANSIT_NAMES or name.startswith(_TRANSIT_PREFIXES)


def unreadable_mark(error: MessageFormatError) -> dict[str, str]:
    """Return the property that a copy gains if its original could not be decoded."""
    return {UNREADABLE: describe_error(error, _MAX_ERROR_LENGTH)}


def kept_by_copy(entries: Mapping[str, Value]) -> dict[str, Value]:
    """Return the properties or annotations that a copy keeps."""
    return {name: value for name, value in entries.items() if not is_transit_metadata(name)}


def is_same_address(one: str, other: str) -> bool:
    """Compare two addresses without ActiveMQ Classic's optional `queue://`, which a trigger or a parked message may have."""
    return one.replace("queue:///queue://", "queue:///", 1) == other.replace("queue:///queue://", "queue:///", 1)


def kept_by_forward(
    properties: Mapping[str, PropertyValue], message_id: str | None, sent_to: str | None
) -> dict[str, PropertyValue]:
    """Return the properties that a forward keeps. `message_id` and `sent_to` are the received message's id and address.

    A dead letter keeps the properties that record its failure, unless it was received from its original destination again. So an
    application can archive or requeue a dead letter by forwarding it (TR-70).
    """
    if ORIGINAL_DESTINATION in properties:
        is_dead_letter = not is_same_address(str(properties[ORIGINAL_DESTINATION]), sent_to or "")
    else:
        is_dead_letter = FAILED_RUN in properties
    kept = {
        name: value
        for name, value in kept_by_copy(properties).items()
        if name not in _PER_SEND_PROPERTIES and (is_dead_letter or not name.startswith(PREFIX))
    }
    # An outbox derives the `uuid` property from the message id. A forward gets a new id, so it must drop such a `uuid`.
    if "uuid" in kept and f"ID:{kept['uuid']}" in (message_id, *map(properties.get, _ID_PROPERTIES)):
        del kept["uuid"]
    return kept
