"""Records a person's decision about a parked message (TR-34)."""

from __future__ import annotations

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, IllegalStateError
from jmsclient.history.commands import Decide, Entry, Reply, SeenState, State, Status
from jmsclient.history.contract import HistoryStore
from jmsclient.history.ids import stored_id, stored_id_from_listing
from jmsclient.history.results import ParkedMessage

ALREADY_HANDLED = "it was already handled, or no longer exists"
_DECISION_TEXTS = {"new": "run it again", "duplicate": "mark as done", "send": "send again"}


def seen_state(parked: ParkedMessage) -> SeenState:
    return SeenState(parked.attempt, parked.decision, parked.decided_by)


def decision_about(parked: ParkedMessage, decision: str, by: str) -> Decide:
    """Return a command that the store refuses if the message was decided, or has run again, since it was read."""
    return Decide(
        trigger=parked.trigger, id=parked.id, source=parked.source, token="", decision=decision, by=by, seen=seen_state(parked)
    )


def refusal_of(command: Decide, reply: Reply) -> str | None:
    """Return why the store has refused a decision, or None if it is recorded. A client may have repeated it after a lost reply."""
    entry = reply.entry
    if reply.done or (entry is not None and _has_decision(entry, command)):
        return None
    if entry is None or entry.decision is None:
        return "it has run again meanwhile" if entry is not None and entry.state is State.IN_DOUBT else ALREADY_HANDLED
    return describe_decision(entry)


def _has_decision(entry: Entry, command: Decide) -> bool:
    is_waiting = entry.state is State.IN_DOUBT and command.seen is not None and command.seen.attempt == entry.attempt
    return is_waiting and (entry.decision, entry.decided_by) == (command.decision, command.by)


def describe_decision(decided: Entry | ParkedMessage) -> str:
    """Say who has decided what."""
    return describe_verdict(decided.decided_by, decided.decision)


def describe_verdict(by: str | None, decision: str | None) -> str:
    return f"{by} has decided: {_DECISION_TEXTS.get(decision or '', decision)}"


def decide_message(history: HistoryStore, trigger: str, id_: str, status: Status | str, by: str, *, source: str | None) -> None:
    """Check and store the decision, as `DocumentHistory.decide` describes."""
    decision = getattr(status, "value", status)
    if decision not in ("new", "duplicate"):
        raise ConfigurationError(f"status={status!r}: expected Status.NEW (run it) or Status.DUPLICATE (it was done)")
    if not by:
        raise ConfigurationError("by='': specify who decides; the name is stored with the message")
    if source is None:
        listed = history.find_parked(id_, trigger)
        sources = sorted({parked.source for parked in listed})
        if len(sources) > 1:
            raise ConfigurationError(f"{id_!r} is parked under {len(sources)} id sources; give source= ({', '.join(sources)})")
        if listed:
            id_, source = listed[0].id, listed[0].source
    for id_form in dict.fromkeys((stored_id_from_listing(id_), stored_id(id_))):
        command = Decide(trigger=trigger, id=id_form, source=source or "JMSMessageID", token="", decision=decision, by=by)
        if history.exchange([command])[0].done:
            return
    raise IllegalStateError(
        f"no message {id_!r} of trigger {display_name(trigger)!r} is In Doubt: it may have been settled meanwhile"
    )
