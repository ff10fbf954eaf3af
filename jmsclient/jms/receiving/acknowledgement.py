"""Defines what each acknowledge mode acknowledges, and tracks a session's unacknowledged messages (IF-39).

This module has no locks, because the session's guard protects it. A signal handler may raise between any two steps. The steps are
ordered so that repeating the call completes the work, and settling a message twice has no effect.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from jmsclient.errors import ConfigurationError, IllegalStateError, UnsupportedFeatureError
from jmsclient.options import AcknowledgeMode
from jmsclient.transport.contract import Arrival, Outcome, Receiver

MANUAL_ACKNOWLEDGE_MODES = (AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL)
"""The modes in which the application must acknowledge messages itself."""
PRUNE_THRESHOLD = 256
"""The minimum length that the list of unacknowledged messages must reach before settled messages are removed from it."""


def checked_mode(mode: AcknowledgeMode, *, transactions: bool) -> AcknowledgeMode:
    """Validate and return an acknowledge mode.

    Raises:
        ConfigurationError: `mode` is not an `AcknowledgeMode`.
        UnsupportedFeatureError: The mode is TRANSACTED, and the broker has no transactions.
    """
    if not isinstance(mode, AcknowledgeMode):
        raise ConfigurationError(f"acknowledge={mode!r}: expected one of {', '.join(map(str, AcknowledgeMode))}")
    if mode is AcknowledgeMode.TRANSACTED and not transactions:
        raise UnsupportedFeatureError("acknowledge mode TRANSACTED: this broker does not support transactions")
    return mode


def acknowledge_scope(mode: AcknowledgeMode, *, closed: bool, settled: bool) -> Literal["ignore", "message", "session"]:
    """Return the scope of `message.acknowledge()` (Jakarta Messaging 3.6).

    In CLIENT mode it covers all messages that the session has delivered, and in INDIVIDUAL mode only this message. Other modes
    ignore the call. It is also ignored if the message was already acknowledged or recovered, because a redelivery is a separate
    delivery.

    Raises:
        IllegalStateError: The session is closed (Jakarta Messaging 6.2.15).
    """
    if mode not in MANUAL_ACKNOWLEDGE_MODES:
        return "ignore"
    if closed:
        raise IllegalStateError("the session of this message is closed; the message was released and will be redelivered")
    if settled:
        return "ignore"
    return "message" if mode is AcknowledgeMode.INDIVIDUAL else "session"


class UnacknowledgedMessages:
    """The messages that a session has delivered and the application has not acknowledged, oldest first.

    Only the session's own thread changes the list. In INDIVIDUAL mode any thread may acknowledge, but that only marks the message
    as settled, and the session's thread removes it later.
    """

    __slots__ = ("_prune_at", "arrivals")

    def __init__(self) -> None:
        self.arrivals: list[Arrival] = []
        self._prune_at = PRUNE_THRESHOLD

    def append(self, arrival: Arrival) -> None:
        """Add a message that is about to be delivered."""
        if len(self.arrivals) >= self._prune_at:
            self.forget(())
            self._prune_at = max(PRUNE_THRESHOLD, 2 * len(self.arrivals))
        self.arrivals.append(arrival)

    def undo(self, arrival: Arrival) -> None:
        """Remove `arrival` if it was the last one added, because its delivery was interrupted."""
        if self.arrivals and self.arrivals[-1] is arrival:
            self.arrivals.pop()

    def all(self) -> list[Arrival]:
        """Return a new list of the unsettled messages. The caller settles them and then calls `forget`."""
        return [arrival for arrival in self.arrivals if not arrival.settled]

    def forget(self, arrivals: Iterable[Arrival]) -> None:
        """Remove the given messages and all settled messages.

        The given messages are usually settled too, in which case the first pass over the list removes them.
        """
        remaining = [arrival for arrival in self.arrivals if not arrival.settled]
        if remaining:
            forgotten = {id(arrival) for arrival in arrivals}
            remaining = [arrival for arrival in remaining if id(arrival) not in forgotten]
        self.arrivals = remaining

    def has_unsettled_from(self, receiver: object) -> bool:
        """Return whether any message from `receiver` is unsettled, in which case the receiver must stay open."""
        return any(arrival.receiver is receiver and not arrival.settled for arrival in self.arrivals)

    def __len__(self) -> int:
        return len(self.arrivals)


def settle_by_receiver(arrivals: Iterable[Arrival], outcome: Outcome) -> None:
    """Settle messages with one outcome, using one call per receiver."""
    groups: dict[int, list[Arrival]] = {}
    last_receiver: Receiver | None = None
    group: list[Arrival] = []
    for arrival in arrivals:
        receiver = arrival.receiver
        # Consecutive messages usually have the same receiver, so look up the group only when the receiver changes.
        if receiver is not last_receiver:
            last_receiver = receiver
            group = groups.setdefault(id(receiver), [])
        group.append(arrival)
    for group in groups.values():
        group[0].receiver.settle(group, outcome)
