"""Decides from a trigger's settings which of its parked messages the worker may run again by itself.

A rerun repeats the code between the steps, which only `in_doubt="run"` allows. It also comes late, so it must not follow later
messages for which an order was asked. Rules: TR-88.
"""

from __future__ import annotations

from enum import StrEnum

from jmsclient.errors import MessageFormatError
from jmsclient.message import Content
from jmsclient.transport.capabilities import GROUP_ID, UNIT_OF_ORDER
from jmsclient.trigger.declaration.binding import can_send
from jmsclient.trigger.declaration.spec import Declaration


class RerunScope(StrEnum):
    """The parked messages that a worker reruns. The trigger's record stores the value, for the commands."""

    NONE = ""
    ALL = "all"
    IN_LINE = "in line"
    """Those that later messages of their order key wait for."""
    UNGROUPED = "ungrouped"
    """Those without a group, because the trigger keeps the order of groups without a line."""

    def excludes_by_group(self, content: Content) -> bool:
        try:
            return self is RerunScope.UNGROUPED and any(map(content.has_property, (GROUP_ID, UNIT_OF_ORDER)))
        except MessageFormatError:
            return True


def can_take_steps(declaration: Declaration) -> bool:
    """Return whether the handler can call `Delivery.once`."""
    history = declaration.history
    keeps_steps = history is not None and history.durable and history.supports_records
    return keeps_steps and can_send(declaration.function)


def rerun_scope(declaration: Declaration) -> RerunScope:
    if declaration.in_doubt != "run" or declaration.resolver or declaration.join or not can_take_steps(declaration):
        return RerunScope.NONE
    if declaration.order_key is not None:
        return RerunScope.IN_LINE
    if declaration.serial and declaration.asks_for_order:  # the later messages of a batch have run before a line could begin
        return RerunScope.IN_LINE if declaration.batch == 1 else RerunScope.NONE
    return RerunScope.UNGROUPED if declaration.ordered and not declaration.serial else RerunScope.ALL
