"""Chooses the sentences for each situation. A situation without a sentence does not apply to the trigger."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import fields, replace
from typing import NamedTuple

from jmsclient.cli.explanation import fates
from jmsclient.cli.explanation.batches import batch_size
from jmsclient.cli.explanation.fates import Subject
from jmsclient.cli.explanation.sentences import Consequence, Fate, Mark, Risk, Sentence, Statement, say
from jmsclient.destination import ReadAheadAllowed, ReadAheadClosePolicy, Topic
from jmsclient.errors import HandlerTimeoutError, MessageFormatError
from jmsclient.trigger.declaration.binding import can_send, is_async, takes_body
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.doubts import EVERY_POLICY
from jmsclient.trigger.election.eligibility import needs_one_replica, settings_obstacle
from jmsclient.trigger.pipeline.shutdown import DEFAULT_GRACE
from jmsclient.trigger.policies.resolver import doubts_duplicates
from jmsclient.trigger.policies.retries import covers_client_errors, is_interrupted_call, is_tried_again
from jmsclient.trigger.reruns.scope import RerunScope
from jmsclient.trigger.state.hold import hold_store_of

DEFAULT_MAX_DELIVERIES = next(field.default for field in fields(Declaration) if field.name == "max_deliveries")
_PAUSE = Risk(Mark.BLOCKS, "on_retry_failure")
_SPLIT = Risk(Mark.TWICE, "batch")


def _sender_repeats(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    if not subject.is_checked:
        yield say(Sentence.REPEAT_UNCHECKED, Risk(Mark.TWICE, subject.check_setting))
        return
    yield say(Sentence.REPEAT_SKIPPED, seconds=trigger.history_ttl)
    if trigger.on_duplicate is not None:
        yield say(Sentence.REPEAT_ANSWERED)
    if trigger.id_from is None:
        yield say(Sentence.REPEAT_WITHOUT_UUID, Risk(Mark.TWICE, "id_from"))
    if not trigger.durable:
        yield say(Sentence.REPEAT_ELSEWHERE, Risk(Mark.TWICE, "history"))
    if trigger.options.body_check:
        yield Statement(Sentence.REPEAT_CHANGED, fates.in_doubt(subject))
    elif trigger.options.body_check is None and trigger.id_from is None:
        yield Statement(Sentence.REPEAT_CHANGED, fates.in_doubt(subject, forbids=EVERY_POLICY))
    if trigger.doubts_running_copies:
        yield Statement(Sentence.REPEAT_WHILE_RUNNING, fates.in_doubt(subject))


def _worker_killed(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    fate = fates.after_kill(subject)
    yield Statement(Sentence.KILLED, fate)
    if trigger.same_transaction and subject.is_checked and fate.outcomes == (Consequence.RUNS_AGAIN,):
        yield say(Sentence.KILLED_IN_TRANSACTION)
    if (size := max(batch_size(subject).messages, trigger.micro_batch)) > 1:
        yield say(Sentence.KILLED_IN_GROUP, count=size)
    if _only_count_decides(subject):
        yield say(Sentence.KILLED_WITH_BUFFER)


def _only_count_decides(subject: Subject) -> bool:
    """Return whether a message that returns unstarted looks like one whose handler was killed, if the broker counts that."""
    return not ((subject.is_checked and subject.trigger.durable) or subject.is_taken or subject.is_live_feed)


def _resolver_asked(subject: Subject) -> Iterator[Statement]:
    asking = [each for each in _ASKING_SITUATIONS if any(Consequence.RESOLVED in said.fate.outcomes for said in each(subject))]
    if not asking:
        return
    yield say(Sentence.RESOLVER_NEW, Risk(Mark.TWICE, "resolver"))
    if doubts_duplicates(subject.trigger) and asking != [_history_down]:
        yield Statement(Sentence.RESOLVER_MAY_LOSE_SENDS, fates.set_aside(subject))
    else:
        yield say(Sentence.RESOLVER_DUPLICATE)
    if fates.set_aside(subject) != fates.in_doubt(subject):
        yield Statement(Sentence.RESOLVER_DOUBTS, fates.set_aside(subject))
    yield Statement(Sentence.RESOLVER_UNSURE, fates.in_doubt(subject))
    if subject.suspends:
        yield say(Sentence.RESOLVER_PAUSES, _PAUSE)


def _handler_raises(subject: Subject) -> Iterator[Statement]:
    trigger, retry = subject.trigger, subject.retry
    failed = fates.after_failure(subject)
    has_retries = bool(retry.times and retry.on)
    has_other_errors = Exception not in retry.on
    retries_clients = has_retries and covers_client_errors(trigger)
    client_retried = say(Sentence.CLIENT_RETRIED, Risk(Mark.TWICE, "retry"), count=retry.times, seconds=retry.budget)
    if has_retries:
        yield say(Sentence.RETRIED, Risk(Mark.TWICE, "retry"), count=retry.times, seconds=retry.budget)
    if subject.suspends and retry.on:
        sentence = Sentence.EXHAUSTED_PAUSES if has_retries else Sentence.ERROR_PAUSES
        yield say(sentence, _PAUSE, Risk(Mark.TWICE, "on_retry_failure"))
        if retries_clients:
            yield client_retried
            yield Statement(Sentence.CLIENT_EXHAUSTED, failed)
        if has_other_errors:
            yield Statement(Sentence.OTHER_ERROR, failed)
    elif has_retries:
        if retries_clients:
            yield client_retried
        yield Statement(Sentence.EXHAUSTED if has_other_errors else Sentence.EXHAUSTED_BY_ANY, failed)
    else:
        yield Statement(Sentence.NOT_RETRIED, failed)
    doubts_interruptions = all(subject.doubted_interruptions)
    yield Statement(Sentence.INTERRUPTED if doubts_interruptions else Sentence.DOUBT_REPORTED, fates.set_aside(subject))
    if doubts_interruptions and subject.suspends:
        yield say(Sentence.INTERRUPTED_PAUSES, _PAUSE)
    if trigger.batch > 1:
        yield say(Sentence.BATCH_SPLITS, _SPLIT) if trigger.same_transaction else say(Sentence.BATCH_FAILS)


def _many_fail(subject: Subject) -> Iterator[Statement]:
    if (limit := subject.trigger.suspend_after) is not None:
        causes = (_PAUSE,) if subject.trigger.is_limit_implied else ()
        yield say(Sentence.FAILURES_PAUSE, *causes, Risk(Mark.BLOCKS, "suspend_after"), count=limit)
        if subject.trigger.monitor is not None and subject.trigger.concurrency > 1:
            yield say(Sentence.TRIAL)


def _step_is_unfinished(subject: Subject) -> Iterator[Statement]:
    if subject.rerun_scope is RerunScope.NONE:
        return
    yield say(Sentence.STEP_PARKED)
    if not (subject.is_taken or subject.is_live_feed):  # a kill loses those
        yield say(Sentence.STEP_KILLED)
    yield say(Sentence.STEP_RERUN, Risk(Mark.TWICE, "in_doubt"))
    if subject.trigger.timeout is not None:
        yield say(Sentence.STEP_TIMED_OUT)
    if subject.rerun_scope is RerunScope.UNGROUPED:
        yield say(Sentence.STEP_GROUPED)


def _handler_hangs(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    if (timeout := trigger.timeout) is None:
        yield say(Sentence.HANG_UNLIMITED, Risk(Mark.BLOCKS, "timeout"))
        return
    if is_async(trigger.function):
        yield _cancellation(subject, timeout)
        yield Statement(Sentence.HANG_ON_THREAD, fates.set_aside(subject))
    else:
        yield Statement(Sentence.HANG_ABANDONED, fates.set_aside(subject), seconds=timeout)
    if subject.suspends:
        yield say(Sentence.HANG_PAUSES, _PAUSE)
    if trigger.same_transaction and not is_async(trigger.function):
        yield say(Sentence.HANG_LOCKS, Risk(Mark.BLOCKS, fates.TRANSACTION))
    if trigger.same_transaction and trigger.batch > 1:
        yield say(Sentence.HANG_SPLITS, _SPLIT)


def _cancellation(subject: Subject, timeout: float) -> Statement:
    if is_interrupted_call(subject.trigger, HandlerTimeoutError("")):
        return Statement(Sentence.HANG_CANCELLED, fates.set_aside(subject), seconds=timeout)
    failed = fates.after_failure(subject)
    if not is_tried_again(subject.trigger, HandlerTimeoutError(""), subject.retry.times):
        return Statement(Sentence.HANG_CANCELLED, failed, seconds=timeout)
    last_risks = (_PAUSE,) if subject.suspends else failed.risks
    rerun = Risk(Mark.TWICE, "retry" if subject.retry.times else "on_retry_failure")
    return say(Sentence.HANG_RETRIED, rerun, *last_risks, seconds=timeout)


def _invalid_body(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    failed = fates.after_failure(subject, calls_handler=False)
    is_retried = is_tried_again(trigger, MessageFormatError(""), subject.retry.times)
    has_body_parameter = takes_body(trigger.function) or trigger.batch > 1  # a batch parses each body, whatever its parameters
    if has_body_parameter and is_retried and subject.suspends:
        yield say(Sentence.INVALID_PAUSES, _PAUSE)
    elif has_body_parameter:
        yield Statement(Sentence.INVALID_RETRIED if is_retried else Sentence.INVALID, failed)
    is_said = has_body_parameter and not is_retried and failed.outcomes == (Consequence.DEAD_LETTERED,)
    if trigger.id_from is not None and not is_said:
        yield say(Sentence.INVALID_KEY)


def _delivery_limit(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    policy = trigger.options.on_max_deliveries
    if policy != "dead_letter" or trigger.max_deliveries != DEFAULT_MAX_DELIVERIES:
        yield Statement(Sentence.OVER_LIMIT, fates.by_policy(policy, "on_max_deliveries"), count=trigger.max_deliveries)


def _history_down(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    if not trigger.durable:
        return
    if not subject.is_checked:
        yield say(Sentence.OUTAGE_UNCHECKED, Risk(Mark.TWICE, "non_persistent"))
    elif trigger.history_unavailable == "suspend":
        yield say(Sentence.OUTAGE_WAITS)
    else:
        fate = fates.during_outage(subject)
        runs = fate.outcomes == (Consequence.RUNS_AGAIN,)
        yield say(Sentence.OUTAGE_UNCHECKED, *fate.risks) if runs else Statement(Sentence.OUTAGE_DOUBTED, fate)


def _history_loses_data(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    if not (trigger.durable and subject.is_checked):
        return
    yield say(Sentence.LOSS_PARKED, Risk(Mark.LOST, "history"))
    if trigger.outbox:
        yield say(Sentence.LOSS_OUTBOX, Risk(Mark.LOST, "outbox"))
    yield say(Sentence.LOSS_REPEAT, Risk(Mark.TWICE, "history"))
    if not (subject.is_taken or subject.is_live_feed):
        cautious = not trigger.same_transaction  # the handler's own data was lost together with the entry
        noticed = fates.decided(subject, fates.classify_redelivery(subject, None, cautious=cautious), "history")
        yield Statement(Sentence.LOSS_REDELIVERY, noticed.or_else(fates.runs_again("history"), "the broker and the store"))
    if hold_store_of(trigger) is not None:
        yield say(Sentence.LOSS_HOLDS, Risk(Mark.BLOCKS, "history"))


def _worker_stops(subject: Subject) -> Iterator[Statement]:
    grace = DEFAULT_GRACE if subject.grace is None else subject.grace
    killed = fates.after_kill(subject)
    risks = (*(Risk(risk.mark, "grace") for risk in killed.risks), *killed.risks)
    discards = subject.trigger.destination.read_ahead_close_policy is ReadAheadClosePolicy.DELIVER_CURRENT
    if subject.is_taken and not discards and subject.grace is None:
        yield say(Sentence.STOP_DELIVERS_ALL, Risk(Mark.LOST, "readAheadAllowed"))
        return
    yield Statement(Sentence.STOP_RUNNING, Fate(killed.outcomes, risks), seconds=grace)
    if subject.is_taken and discards:
        yield say(Sentence.STOP_DISCARDS, Risk(Mark.LOST, "readAheadClosePolicy"))
    elif subject.is_taken:
        yield say(Sentence.STOP_CUTS_SHORT, Risk(Mark.LOST, "grace"))
    elif subject.is_live_feed:
        yield say(Sentence.STOP_UNSUBSCRIBED, Risk(Mark.LOST, "subscription"))
    else:
        yield say(Sentence.STOP_BUFFERED)
    if _only_count_decides(subject):
        yield say(Sentence.STOP_RETURNED)


def _outgoing_messages(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    if not can_send(trigger.function):
        return
    killed = fates.after_kill(subject)
    if not (trigger.outbox or trigger.transacted):
        if killed.outcomes == (Consequence.RUNS_AGAIN,):
            yield say(Sentence.SENT_AGAIN, Risk(Mark.TWICE, "transacted"))
        else:
            losses = [Risk(Mark.LOST, setting) for setting in ("in_doubt", "outbox", "transacted")]
            yield say(Sentence.SENT_PERHAPS, *losses, Risk(Mark.TWICE, "transacted"))
        return
    if trigger.transacted:
        yield say(Sentence.SENT_IN_TRANSACTION)
    elif trigger.durable:
        yield say(Sentence.SENT_FROM_OUTBOX, Risk(Mark.TWICE, "outbox"))
    else:
        yield say(Sentence.SENT_FROM_MEMORY, Risk(Mark.LOST, "history"), Risk(Mark.TWICE, "history"))
    losses = [risk for risk in killed.risks if risk.mark is Mark.LOST]
    if Consequence.RESOLVED in killed.outcomes and not doubts_duplicates(trigger):
        losses.append(Risk(Mark.LOST, "resolver"))
    if losses:
        yield say(Sentence.NEVER_SENT, *losses)


def _order(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    if trigger.micro_batch > 1 or not (trigger.serial or trigger.order_key):
        yield say(Sentence.ORDER_NONE)
        return
    yield say(Sentence.ORDER_SERIAL if trigger.serial else Sentence.ORDER_KEYED)
    if subject.rerun_scope is RerunScope.IN_LINE:
        yield say(Sentence.ORDER_HELD)
        yield say(Sentence.ORDER_OTHERS_SET_ASIDE)
    else:
        yield say(Sentence.ORDER_SET_ASIDE)
    if needs_one_replica(trigger) and settings_obstacle(trigger) is None:
        yield say(Sentence.ORDER_ELECTED)
        return
    has_broker_order = not (subject.read_ahead().used or subject.is_live_feed)
    yield say(Sentence.ORDER_REPLICAS if has_broker_order else Sentence.ORDER_NO_REPLICAS)


def _worker_is_down(subject: Subject) -> Iterator[Statement]:
    if subject.is_live_feed:
        yield say(Sentence.TOPIC_MISSED, Risk(Mark.LOST, "subscription"))
    elif isinstance(subject.trigger.destination, Topic):
        yield say(Sentence.TOPIC_KEPT)
        yield say(Sentence.TOPIC_NOT_YET, Risk(Mark.LOST, "subscription"))


def _several_subscribers(subject: Subject) -> Iterator[Statement]:
    if subject.is_live_feed and not (subject.is_checked and subject.trigger.durable):
        yield say(Sentence.TOPIC_COPIES, Risk(Mark.TWICE, "subscription"))


def _read_ahead(subject: Subject) -> Iterator[Statement]:
    trigger = subject.trigger
    decision = subject.read_ahead()
    loss = Risk(Mark.LOST, "readAheadAllowed")
    if decision.used:
        size = trigger.buffers[trigger.destination].read_ahead_messages
        yield say(Sentence.READ_AHEAD_ON, loss, Risk(Mark.LOST, "read_ahead_messages"), count=size)
    elif subject.may_read_ahead:
        yield say(Sentence.READ_AHEAD_BY_QUEUE, loss)
    elif trigger.destination.read_ahead_allowed is not ReadAheadAllowed.YES:
        if subject.has_queue_defaults:
            yield say(Sentence.READ_AHEAD_OFF)
    else:
        yield say(Sentence.READ_AHEAD_NEEDS_OPT_IN if decision.decided_by == "history" else Sentence.READ_AHEAD_REFUSED)


_ASKING_SITUATIONS = (_worker_killed, _handler_raises, _history_down, _history_loses_data)
"""The situations in which a message can go to the resolver."""


class Situation(NamedTuple):
    """One line of the output. `name` identifies the line in JSON."""

    name: str
    title: str
    statements: Callable[[Subject], Iterator[Statement]]

    def risks(self, subject: Subject) -> list[Risk]:
        """Return the risks of a persistent message, and then those of a non-persistent one."""
        subjects = (replace(subject, persistent=persistent) for persistent in (True, False))
        return [risk for each in subjects for statement in self.statements(each) for risk in statement.fate.risks]


SITUATIONS = (
    Situation("repeat", "Sender repeats", _sender_repeats),
    Situation("kill", "Killed during the handler", _worker_killed),
    Situation("resolver", "Resolver answers", _resolver_asked),
    Situation("error", "Handler raises", _handler_raises),
    Situation("many_errors", "Many messages fail", _many_fail),
    Situation("hang", "Handler hangs", _handler_hangs),
    Situation("step", "Step is unfinished", _step_is_unfinished),
    Situation("invalid_body", "Body is invalid", _invalid_body),
    Situation("delivery_limit", "Message keeps returning", _delivery_limit),
    Situation("history_down", "History is down", _history_down),
    Situation("history_lost", "History loses data", _history_loses_data),
    Situation("stop", "Worker stops", _worker_stops),
    Situation("outgoing", "Outgoing messages", _outgoing_messages),
    Situation("order", "Order", _order),
    Situation("topic_down", "Worker is down", _worker_is_down),
    Situation("topic_replicas", "Several processes", _several_subscribers),
    Situation("read_ahead", "Read ahead", _read_ahead),
)
