"""Says what removes a risk outside the trigger's settings: in the handler, in a receiver or on a server."""

from __future__ import annotations

from enum import StrEnum

from jmsclient.cli.explanation.fates import TRANSACTION, Subject
from jmsclient.cli.explanation.sentences import Mark, Risk


class Advice(StrEnum):
    """A remedy that `explain` cannot see, so that the mark stays."""

    STEPS = "protect each outside call with an idempotency key or delivery.once"
    ONLY_SQL = "keep every effect inside the handler's transaction"
    LIMIT_CALLS = "give each statement and outside call in the handler a time limit of its own"
    STABLE_UUID = "give each message a uuid that derives from the key, and its receiver a history"
    RECEIVER_HISTORY = "give their receiver a history"
    SUBSCRIBE_FIRST = "start the worker once before anything is published"
    KEEP_DATA = "use a store that loses no write (Redis: confirm=fsync or confirm=replicas(N) in its URL), and never empty it"


def advice_for(subject: Subject, situation: str, risk: Risk) -> Advice | None:
    """Return what removes this risk of a situation, or None if only a setting does."""
    match situation, risk.mark:
        case "history_lost", _:
            return Advice.KEEP_DATA
        case "outgoing", Mark.TWICE if risk.setting != "history":
            return Advice.RECEIVER_HISTORY if risk.setting == "outbox" else Advice.STABLE_UUID
        case "topic_down", _ if not subject.is_live_feed:
            return Advice.SUBSCRIBE_FIRST
        case "hang", Mark.BLOCKS if risk.setting == TRANSACTION:
            return Advice.LIMIT_CALLS
        case _, Mark.TWICE if subject.trigger.same_transaction and risk.setting in (TRANSACTION, "grace"):
            return Advice.ONLY_SQL
        case "kill" | "resolver" | "error" | "hang" | "stop", Mark.TWICE:
            return _for_second_run(subject)
    return None


def can_record_steps(subject: Subject) -> bool:
    """Return whether `delivery.once` works for all of the trigger's messages. In a transaction, that depends on the database."""
    trigger = subject.trigger
    return trigger.durable and trigger.non_persistent != "bypass" and not trigger.same_transaction


def _for_second_run(subject: Subject) -> Advice | None:
    if can_record_steps(subject):
        return Advice.STEPS
    return Advice.ONLY_SQL if subject.trigger.same_transaction and subject.trigger.non_persistent != "bypass" else None
