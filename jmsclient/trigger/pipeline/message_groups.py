"""Notices the messages that their producer has grouped, so that a trigger keeps their order or warns that it does not.

Requires the pipeline lock. Rules: TR-71.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence

from cachetools import LRUCache

from jmsclient.destination import display_name
from jmsclient.errors import MessageFormatError
from jmsclient.events import emit
from jmsclient.transport.capabilities import GROUP_ID
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.declaration.keys import order_key_function
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.lane_group import LaneGroup

_group_of = order_key_function(GROUP_ID, 0)


def _is_in_any(name: str, arrivals: Sequence[Arrival]) -> bool:
    """Return whether one of these messages has the property."""
    for arrival in arrivals:
        try:
            if arrival.content.has_property(name):
                return True
        except MessageFormatError:
            continue
    return False


class MessageGroups:
    """Inspects the messages that one lane takes. For `order_property`, see `Capabilities`."""

    def __init__(self, declaration: Declaration, order_property: str | None, in_flight: InFlight, lane_group: LaneGroup) -> None:
        self._declaration = declaration
        self._in_flight = in_flight
        self._warning = lane_group.overlap_warning
        self._keys: LRUCache[object, object] = LRUCache(maxsize=1000)  # the `order_by` key of each recent group
        wants_order = declaration.ordered and not declaration.serial and declaration.join is None
        is_concurrent = declaration.concurrency * declaration.parallel_lanes > 1
        needs_key = wants_order and declaration.order_key is None and not declaration.transacted
        self.awaited_properties = list(dict.fromkeys([order_property or GROUP_ID, GROUP_ID])) if needs_key else []
        """The properties of which the first to appear becomes the lane's order key. Until then, the lane pays for no ordering."""
        self.may_overlap = wants_order and is_concurrent and not needs_key and (declaration.order_key or order_property) != GROUP_ID
        """Whether `check_overlap` has to be called."""
        if declaration.order_key not in (None, GROUP_ID, order_property):  # a message outside every group needs no order
            in_flight.share_key_until(lane_group.has_found_order_key)

    def starts_order(self, arrivals: Sequence[Arrival]) -> bool:
        """Make an awaited property the lane's order key if one of these messages has it, and return whether that was the case."""
        for name in self.awaited_properties:
            if _is_in_any(name, arrivals):
                self._in_flight.order_by(name)
                self.awaited_properties = []
                self.may_overlap = name != GROUP_ID
                return True
        return False

    def has_grouped(self, arrivals: Iterable[Arrival]) -> bool:
        """Return whether one of these messages is ordered by its group, although the trigger has no `order_by`."""
        has_begun = self._in_flight.order_key is not None and self._declaration.order_key is None
        return has_begun and any(self._in_flight.key_of(arrival) is not None for arrival in arrivals)

    def check_overlap(self, arrival: Arrival) -> None:
        """Warn once if this message has a group whose messages may run at the same time."""
        if (group := _group_of(arrival)) is None:
            return
        if (key := self._in_flight.own_key_of(arrival)) is not None and self._keys.setdefault(group, key) == key:
            return
        self.may_overlap = False
        if self._warning.acquire(blocking=False):
            declaration = self._declaration
            remedy = "concurrency=1" if declaration.transacted else "order_by=True"
            text = (
                f"trigger {display_name(declaration.name)!r} may run messages with the same {GROUP_ID} at the same time; "
                f"set {remedy} to keep their order{'' if declaration.order_key else ', or ordered=False if it does not matter'}"
            )
            emit("trigger", "groups_overlap", text, level=logging.WARNING, trigger=declaration.name)
