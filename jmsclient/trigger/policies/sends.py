"""Decides what follows when a handler has returned and the broker has not confirmed its messages, and how they are sent again.

Rules: TR-34, TR-36.
"""

from __future__ import annotations

import logging

from jmsclient.history.contract import stored_id
from jmsclient.history.entries import Decide, State
from jmsclient.transport.contract import RETRY
from jmsclient.trigger.policies.disposal import IN_DOUBT, Disposal
from jmsclient.trigger.state.call_record import UNCONFIRMED, CallRecord
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import Ending, MarkCompleted, PolicySteps, QueryHistory, Redeliver
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.parked_sends import SEND_AGAIN, outgoing_of
from jmsclient.trigger.state.publication import OutgoingMessage, Publication, SendInDoubtError, SendWithdrawnError
from jmsclient.trigger.state.work_item import WorkItem

REASON = "send_in_doubt"


class SendPolicy:
    """Parks messages together with their unconfirmed outgoing messages, and resumes them."""

    def __init__(self, context: TriggerContext, in_flight: InFlight, disposal: Disposal) -> None:
        self._context = context
        self._declaration = context.declaration
        self._tell = in_flight.tell
        self._disposal = disposal
        self._warned = False

    def unconfirmed(self, work: WorkItem, error: SendInDoubtError) -> PolicySteps:
        """Apply the trigger's In Doubt policy at once. The resolver is not asked: it would only find that the handler ran."""
        if work.call.state is not UNCONFIRMED:  # sent inside a history transaction, whose rollback has undone the handler's work
            self._tell(REASON, work, logging.ERROR, f"is rolled back, because its send was not confirmed ({error})", error=error)
            return (yield from self._disposal.redeliver_uncommitted(work, error, reason=REASON))
        outgoing = [(one.destination, one.content) for one in work.call.outgoing_of(work.token) if not one.confirmed]
        policy = self._declaration.policy if work.parked is None and not work.call.is_sequel else "park"
        if work.call.is_sequel and work.id is not None:  # the message's own entry is completed, and takes no copy
            work.id = stored_id(f"{work.id}#{work.token}")
        withdrawn = isinstance(error, SendWithdrawnError)
        if withdrawn and policy == "park":
            self._tell("send_postponed", work, logging.WARNING, f"ran, and the next worker sends its messages ({error})")
            outcome = yield from self._disposal.park(work, REASON, outgoing)
            if outcome is Ending.ACCEPT:
                yield QueryHistory(Decide(**self._context.commands.key(work), decision=SEND_AGAIN, by="shutdown"))
            return outcome
        self._tell(REASON, work, logging.ERROR, f"ran, but its send was not confirmed ({error})", error=error)
        if withdrawn or policy == "redeliver":  # the claim stays, so the next delivery is In Doubt
            work.renew_at = None
            return Redeliver(RETRY)
        self._context.counters.in_doubt += 1
        self._disposal.report_in_doubt(work, REASON, policy)
        if policy == "park":
            return (yield from self._disposal.park(work, REASON, outgoing))
        if policy == "acknowledge":
            return MarkCompleted(REASON)
        return (yield from self._disposal.dead_letter(work, IN_DOUBT + REASON, error))

    def continue_after_commit(self, work: WorkItem, sequel: CallRecord) -> None:
        """Go on with the sends of a commit callback, as for an unclaimed message: the commit has completed its entry."""
        work.call, work.claimed, work.renew_at = sequel, False, None
        if not self._warned:
            self._warned = True
            text = "sends from an on_commit callback, where a crash loses the send; call delivery.send() in the handler itself"
            self._tell("send_after_commit", work, logging.WARNING, f"{text}, with outbox=True to send only after the commit")

    def send_again(self, work: WorkItem) -> PolicySteps:
        """Send the messages that are stored with a claimed copy, in place of running its handler."""
        assert work.parked is not None
        outgoing = outgoing_of(work.parked)
        if outgoing is None:
            self._tell(REASON, work, logging.ERROR, "has no stored messages to send again; run it again or settle it as done")
            return (yield from self._disposal.park(work, REASON))
        call = work.call = CallRecord()
        call.outgoing = [OutgoingMessage(work.token, destination, content) for destination, content in outgoing]
        call.publication = Publication(call.outgoing)
        call.publication.doubted = True  # so a refusal parks it again, and does not count as a failure of the handler
        return Ending.RUN


def is_being_sent_again(work: WorkItem) -> bool:
    """Return whether the message's entry was claimed to send its stored messages, and is not completed."""
    return work.entry is not None and work.entry.decision == SEND_AGAIN and work.entry.state is State.PROCESSING
