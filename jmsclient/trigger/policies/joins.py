"""Decides how a message of an AND or XOR join is added to its join set, the stored messages with the same activation id.

Rules: TR-63, TR-70.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from jmsclient.errors import MessageFormatError
from jmsclient.history.commands import Reply, State
from jmsclient.message.envelope import encode
from jmsclient.trigger.decision import InDoubtReason
from jmsclient.trigger.declaration.binding import takes_bytes
from jmsclient.trigger.declaration.joins import JoinSpec, members, with_source
from jmsclient.trigger.declaration.refused_bodies import mark_refusal
from jmsclient.trigger.policies.disposal import ENTRY_CHANGED_DELAY, Disposal
from jmsclient.trigger.policies.failures import FailurePolicy
from jmsclient.trigger.state.call_record import CallRecord
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import Defer, MarkCompleted, PolicySteps, QueryHistory
from jmsclient.trigger.state.work_item import WorkItem


class JoinPolicy:
    """Adds messages to join sets.

    `in_doubt` handles a message whose set already has a message from the same destination. `on_set_complete` is called when a set
    may be complete.
    """

    def __init__(
        self,
        context: TriggerContext,
        disposal: Disposal,
        failure_policy: FailurePolicy,
        *,
        in_doubt: Callable[[WorkItem, InDoubtReason], PolicySteps],
        on_set_complete: Callable[[], None],
    ) -> None:
        self._context = context
        self._counters = context.counters
        self._declaration = context.declaration
        self._emit = context.log.emit
        self._disposal = disposal
        self._failure_policy = failure_policy
        self._in_doubt = in_doubt
        self._on_set_complete = on_set_complete

    def join(self, item: WorkItem, join: JoinSpec) -> PolicySteps:
        """Add the message to the join set for its activation id, instead of running it.

        A worker finds a complete set when it polls for decided messages, and runs the set once. A set that expires is parked.
        """
        try:
            activation = self._declaration.context.isolate(join.activation_of)(item.message)
            self._check_body(item)
            envelope = encode(item.arrival.content)
            if item.parked is None:
                envelope = with_source(envelope, self._declaration.destination, join)
        except BaseException as error:  # noqa: BLE001  # the activation function raised, or the message is unreadable
            if isinstance(error, MessageFormatError):
                item.call = CallRecord()
                item.call.fail(mark_refusal(error))
            return (yield from self._failure_policy.failed(item, error))
        if activation is None:
            self._emit("no_activation", item, logging.ERROR, "has no activation id, which this join requires, and is dead-lettered")
            return (yield from self._disposal.dead_lettering.dead_letter(item, "no_activation"))
        slot = self._slot(item, join) if join.kind == "and" else "first"
        command = self._context.commands.join(item, join, activation, slot, envelope)
        reply: Reply = yield QueryHistory(command)
        if item.failed_run is not None and reply.entry is not None and not _can_restart_set(reply, item.failed_run):
            if reply.entry.state is State.FAILED:  # the set is being dead-lettered
                return Defer(ENTRY_CHANGED_DELAY)
            if reply.done or item.entry is not None:  # otherwise nothing shows that it ever belonged to this set
                self._counters.duplicate += 1
                self._emit("duplicate", item, logging.INFO, "was already requeued and its join set has run: acknowledged")
                return MarkCompleted("joined")
        if not reply.done and join.kind == "and":
            return (yield from self._in_doubt(item, "join_taken"))
        text = f"joins {activation}" if reply.done else f"is not the first message of activation {activation}: not run"
        self._emit("joined" if reply.done else "not_first", item, logging.INFO, text, answer=activation)
        if len(members(reply.entry)) + 1 >= command.needed:
            self._on_set_complete()
        return MarkCompleted("joined")

    def _check_body(self, item: WorkItem) -> None:
        """Raise MessageFormatError for invalid text that the handler cannot take as bytes, because it would fill a slot in vain."""
        try:
            item.arrival.content.body()
        except MessageFormatError:
            if not takes_bytes(self._declaration.function):
                raise

    def _slot(self, item: WorkItem, join: JoinSpec) -> str:
        """Return the address of the destination that the message came from. An AND join set holds one message per address.

        For a parked message, read the address from its header, because the lane of any destination may process it.
        """
        lane_address = self._declaration.destination.address
        stored_address = item.arrival.content.header("destination") if item.parked is not None else lane_address
        return stored_address if stored_address in [destination.address for destination in join.destinations] else lane_address


def _can_restart_set(reply: Reply, failed_run: str) -> bool:
    """Return whether a requeued dead letter may be added to its join set.

    It may if the set is still waiting, or has not run again since the run with the token `failed_run`.
    """
    entry = reply.entry
    assert entry is not None
    return entry.state is State.IN_DOUBT or (reply.done and entry.state is State.COMPLETED and entry.is_left_by(failed_run))
