"""Decides when a receiver closes a Java consumer. Closing is the only way in JMS to free the messages that a consumer keeps.

`ties` can forbid a close, if the broker ties a guarantee to the consumer. It can also require a successor first.
"""

from __future__ import annotations

from enum import IntEnum, auto


class Occasion(IntEnum):
    """An event after which a consumer may keep messages that it has not returned."""

    RECEIVE = auto()
    RECEIVE_AFTER_TIMEOUT = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    IDLENESS = auto()
    NEGLECT = auto()
    """The trigger is suspended, or a consumer that is kept for the broker's sake is not being polled."""
    FAILURE = auto()
    REPEATED_FAILURE = auto()


def closing_occasions(*, source_outlives_consumers: bool, prefetches: bool, overfetches: bool) -> frozenset[Occasion]:
    """Return the occasions on which a consumer is closed. The next poll of its session creates another.

    Args:
        source_outlives_consumers: The queue or subscription keeps its messages while it has no consumer.
        prefetches: The Java client may fetch messages before they are requested.
        overfetches: After a timeout, the Java client requests one message too many.
    """
    # Closing the consumer could end its subscription, so it is the last resort.
    if not source_outlives_consumers:
        return frozenset({Occasion.REPEATED_FAILURE})
    occasions = {
        # OpenMQ and ActiveMQ Classic keep a rolled back message for the same consumer.
        Occasion.ROLLBACK,
        # Any broker may deliver a message after `receive` has timed out, or reserve a message group for one consumer.
        Occasion.IDLENESS,
        Occasion.NEGLECT,
        # Any client may have received a message without returning it.
        Occasion.FAILURE,
        Occasion.REPEATED_FAILURE,
    }
    # Artemis's client requests another message after each timeout.
    if prefetches or overfetches:
        occasions.add(Occasion.RECEIVE_AFTER_TIMEOUT)
    # A client that is not known to have its prefetch off would starve the other sessions. In CLIENT mode the consumer can be
    # closed only after the acknowledgement.
    if prefetches:
        occasions |= {Occasion.RECEIVE, Occasion.COMMIT}
    return frozenset(occasions)
