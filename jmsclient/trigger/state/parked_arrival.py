"""The arrival of a parked message that a lane runs after a decision."""

from __future__ import annotations

from jmsclient.history.results import ParkedMessage
from jmsclient.message import Content
from jmsclient.transport.contract import Arrival, Receiver


class ParkedArrival(Arrival):
    """An arrival whose `tag` is its `ParkedMessage`."""

    __slots__ = ("is_completed", "member")

    def __init__(self, receiver: Receiver, parked: ParkedMessage, content: Content) -> None:
        persistent = content.header("persistent") is not False
        super().__init__(
            receiver, parked, content, delivery_count=parked.delivery_count, persistent=persistent, size=len(parked.envelope)
        )
        self.member = parked.id, parked.source
        self.is_completed = False
        """Whether the history has confirmed the completion. A message that is parked again is accepted too."""
