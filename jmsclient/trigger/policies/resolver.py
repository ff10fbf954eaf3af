"""Turns a call of the trigger's resolver into a decision.

Rules: TR-55, TR-56.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Coroutine

from jmsclient.errors import (
    describe_error,
)
from jmsclient.trigger.decision import (
    AskResolver,
    Decision,
    InDoubt,
    InDoubtReason,
)
from jmsclient.trigger.declaration.binding import can_send
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.delivery import ResolverRequest
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.doubt_notes import DoubtNote, storable_text
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

NOT_AWAITED_TEXT = (
    "the resolver returned a coroutine that never ran; bind an async resolver's arguments with "
    "functools.partial instead of a lambda, or declare its wrapper `async def` and await the result there"
)


def doubts_duplicates(declaration: Declaration) -> bool:
    """Return whether a resolver's Duplicate after a crash could lose outgoing messages, which the trigger does not accept."""
    return can_send(declaration.function) and declaration.on_duplicate is None and declaration.policy != "acknowledge"


def resolver_request(declaration: Declaration, item: WorkItem) -> ResolverRequest:
    # A crashed message that has left its key has done its work under that key.
    id_, source = item.reused_key if item.crashed_run and item.reused_key else (item.id, item.source)
    return ResolverRequest(
        id=id_ if item.plain_key is None else item.plain_key[0],
        source=source,
        trigger=declaration.name,
        message=item.message,
        delivery_count=item.arrival.delivery_count,
        entry=item.entry,
    )


def resolver_decision(context: TriggerContext, item: WorkItem, pending_decision: AskResolver, call: ResolverCall) -> Decision:
    """Convert the resolver's result to a decision, and count and log it. An error, timeout or invalid result gives In Doubt.

    An In Doubt decision leaves a note in `item`, for its parked copy.
    """
    is_routine = pending_decision.reason == "history_lost" and context.declaration.in_doubt == "run"
    emit = context.log.emit_throttled if is_routine else context.log.emit

    def keep_note(reason: InDoubtReason, text: str | None) -> None:
        item.doubt_note = DoubtNote(reason=reason, asked_because=pending_decision.reason, text=storable_text(text))

    def report_failure(name: InDoubtReason, text: str, error: BaseException | None = None) -> InDoubt:
        context.counters.resolver_errors += 1
        emit(name, item, logging.ERROR, f"could not be resolved: {text}", error=error)
        keep_note(name, text)
        return InDoubt(name)

    if call.timed_out:
        return report_failure("resolver_timed_out", "the resolver timed out")
    if call.error is not None:
        text = f"the resolver raised {type(call.error).__name__}: {describe_error(call.error)}"
        return report_failure("resolver_failed", text, call.error)
    if isinstance(call.result, Awaitable):
        if isinstance(call.result, Coroutine):
            call.result.close()  # avoids Python's "never awaited" warning
        return report_failure("resolver_failed", NOT_AWAITED_TEXT)
    status, *extras = call.result if isinstance(call.result, tuple) and call.result else (call.result,)
    try:
        decision = pending_decision.after_resolver(status)
    except BaseException as error:  # noqa: BLE001  # IllegalStateError, or an error from the result's `__repr__`
        return report_failure("resolver_failed", describe_error(error))
    counter = f"resolver_{status.value}"
    setattr(context.counters, counter, getattr(context.counters, counter) + 1)
    explanation = next((extra for extra in extras if isinstance(extra, str)), None)
    text = f"is {status.name} according to the resolver" + (f": {explanation}" if explanation else "")
    emit("resolved", item, logging.INFO, text, answer=status.value, said=explanation)
    if isinstance(decision, InDoubt):
        keep_note(decision.reason, explanation)
    return decision
