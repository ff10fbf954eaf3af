"""Says what removes a risk outside the trigger's settings: in the handler, in a receiver or on a server."""

from __future__ import annotations

from enum import StrEnum

from jmsclient.cli.explanation.fates import TRANSACTION, Subject
from jmsclient.cli.explanation.sentences import Mark, Risk
from jmsclient.trigger.reruns.scope import RerunScope

_PAUSE_SETTINGS = ("on_retry_failure", "suspend_after")


class Advice(StrEnum):
    """A remedy that `explain` cannot see, so that the mark stays."""

    STEPS = "protect each outside call with an idempotency key or delivery.once"
    ONLY_SQL = "keep every effect inside the handler's transaction"
    LIMIT_CALLS = "give each statement and outside call in the handler a time limit of its own"
    STABLE_UUID = "give each message a uuid that derives from the key, and its receiver a history"
    RECEIVER_HISTORY = "give their receiver a history"
    SUBSCRIBE_FIRST = "start the worker once before anything is published"
    WATCH_PAUSE = "keep this pause, which waits out an outage, and alert if the trigger stays suspended"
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
        case "resolver" | "error" | "many_errors" | "hang", Mark.BLOCKS if risk.setting in _PAUSE_SETTINGS:
            return None if subject.trigger.monitor is None else Advice.WATCH_PAUSE
        case _, Mark.TWICE if subject.trigger.same_transaction and risk.setting in (TRANSACTION, "grace"):
            return Advice.ONLY_SQL
        case "kill" | "resolver" | "error" | "hang" | "step" | "stop", Mark.TWICE:
            return _for_second_run(subject)
    return None


def handles_outages(subject: Subject, setting: str) -> bool:
    """Return whether the trigger relies on this setting to get through an outage without a person."""
    has_monitor, has_reruns = subject.trigger.monitor is not None, subject.rerun_scope is not RerunScope.NONE
    if setting in _PAUSE_SETTINGS:
        return has_monitor
    return (setting == "in_doubt" and has_reruns) or (setting == "retry" and (has_monitor or has_reruns))


def can_record_steps(subject: Subject) -> bool:
    """Return whether `delivery.once` works for all of the trigger's messages. In a transaction, that depends on the database."""
    trigger = subject.trigger
    return trigger.durable and trigger.non_persistent != "bypass" and not trigger.same_transaction


def _for_second_run(subject: Subject) -> Advice | None:
    if can_record_steps(subject):
        return Advice.STEPS
    return Advice.ONLY_SQL if subject.trigger.same_transaction and subject.trigger.non_persistent != "bypass" else None
