"""Sends a failed message to an error destination. If none accepts it, the message is rejected or parked.

Rules: TR-45, TR-58, TR-70.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Generator
from dataclasses import replace
from typing import Any, get_args

from jmsclient.buffer.intake import is_non_persistent
from jmsclient.concurrency.backoff import next_delay
from jmsclient.destination import Destination, Queue, TemporaryQueue, Topic, display_name
from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    JmsClientError,
    MessageFormatError,
    MessageTooLargeError,
    printable,
)
from jmsclient.events import emit, frames_of
from jmsclient.history.commands import DEAD_LETTERED, INVALID_BODY, LEGACY_FAILED, State
from jmsclient.jms.receiving.failure_tracker import delay_after_failures
from jmsclient.jms.sending.apart import APART_INTERVAL
from jmsclient.jms.sending.send_errors import BACKPRESSURE, classify
from jmsclient.message import PropertyValue
from jmsclient.message.dead_letter import COPY_REFUSED, IN_DOUBT, KEY, ORIGINAL_DESTINATION, DeadLetterRecord
from jmsclient.message.unreadable import readable
from jmsclient.message.wildcards import listed_names
from jmsclient.transport.brokers.frame_limit import is_connection_loss
from jmsclient.transport.contract import RELEASE, RETRY, NotAQueueError, Outcome, Verb
from jmsclient.trigger.decision import InDoubtReason
from jmsclient.trigger.declaration.joins import SetContent
from jmsclient.trigger.policies.claim_releases import release_claim
from jmsclient.trigger.policies.dead_letter_loops import DeadLetterLoop
from jmsclient.trigger.policies.parking import Parking, is_other_message
from jmsclient.trigger.policies.unused_keys import leaves_key_unused
from jmsclient.trigger.sending.dead_letters import MAX_ERROR_LENGTH
from jmsclient.trigger.sending.send_watch import STANDSTILL_TTL
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import (
    FinalAction,
    MarkCompleted,
    OptionalSteps,
    PolicySteps,
    Redeliver,
    SendCopy,
    Wait,
)
from jmsclient.trigger.state.queue_copies import first_queue, runs_each_copy
from jmsclient.trigger.state.stage import DEAD_LETTERING
from jmsclient.trigger.state.stop import STOPPING
from jmsclient.trigger.state.work_item import WorkItem
from jmsclient.urls.redaction import describe_without_secrets

SEND_RETRY_DELAY = 1.0
"""Seconds before the first retry of a dead letter that could not be sent."""
MAX_SEND_DELAY = 30.0
"""The upper limit in seconds of the doubling delay between attempts to send a dead letter.

An error destination that is missing or forbidden is also skipped for this long.
"""
_DOUBTS: dict[str, InDoubtReason] = {IN_DOUBT + doubt: doubt for doubt in get_args(InDoubtReason)}
"""The In Doubt reason for each dead letter reason that a history entry can store."""
_MESSAGE_ERRORS = (MessageFormatError, MessageTooLargeError)
_TOKEN = re.compile(r"[\w-]{1,64}", re.ASCII)
"""The format of a valid token. Tokens are checked because any sender can set the property, and some stores reject some text."""


class DeadLettering:
    """Dead-letters one lane's messages.

    Args:
        error_destination: The trigger's error destination, or else the broker's. None if neither is known.
        fallback: The broker's error destination, used if the trigger's refuses dead letters.
        rejects: Returns whether the broker dead-letters rejected messages itself.
        redeliver: `Disposal.redeliver`, for the failed messages of a trigger that consumes its own error destination.
    """

    def __init__(
        self,
        context: TriggerContext,
        parking: Parking,
        *,
        error_destination: Destination | None,
        fallback: Destination | None,
        rejects: Callable[[], bool],
        redeliver: Callable[[WorkItem, BaseException | None, float, str], PolicySteps],
    ) -> None:
        self._context = context
        self._stop = context.stop
        self._clock = context.clock
        self._counters = context.counters
        self._declaration = context.declaration
        self._emit = context.log.emit
        self._destinations = [] if error_destination is None else [error_destination]
        if fallback and fallback.address not in [
            destination.address for destination in (*self._destinations, self._declaration.destination)
        ]:
            self._destinations.append(fallback)
        self._has_fallback = fallback is not None
        self._refusals: dict[Destination, tuple[float, JmsClientError]] = {}
        """For each destination that refused a dead letter, the time until which it is skipped and its error.

        Such a destination is skipped because some brokers close the connection at every refusal.
        """
        self._broker_dead_letters = rejects
        self._parking = parking
        self._redeliver = redeliver
        self._reported_refusals: set[str] = set()
        self.consumes_error_destination = (
            error_destination is not None and error_destination.address == self._declaration.destination.address
        )
        """Whether the trigger consumes its own error destination. Its failed messages then stay there, at any delivery count."""

    def dead_letter(
        self, item: WorkItem, reason: str, error: BaseException | None = None, *, doubt: InDoubtReason = "failed"
    ) -> PolicySteps:
        """Dead-letter a message.

        Mark its entry `failed`, send the dead letter with the reason and the run's token, mark the entry
        `completed`, and acknowledge. A redelivery that finds a `failed` entry resumes at the send, so a crash between these steps
        loses nothing. `doubt` is the reason with which the message is parked if no queue accepts it.
        """
        _keep_failed_run(item)
        if self.consumes_error_destination and item.parked is None:
            if not item.has_left_broker or self._parking.can_park(item):
                return (yield from self._redeliver(item, error, delay_after_failures(item.arrival.delivery_count), reason))
            yield Wait(SEND_RETRY_DELAY, interruptible=True)  # the dead letter comes straight back to this trigger
        destinations = self._destinations
        if self.loop_has_ended(item):
            self._emit("delivery_limit", item, logging.ERROR, "has reached the delivery limit in a retry loop, and leaves the loop")
            if self._declaration.options.on_max_deliveries == "acknowledge":
                return (yield from self.give_up(item, "delivery_limit"))
            reason, doubt = "delivery_limit", "failed"
            destinations = self.loop_of(item).exits()
        if destinations:
            is_invalid_body = leaves_key_unused(item) and not reason.startswith(IN_DOUBT)  # `release_claim` records that reason
            yield from release_claim(self._context, item, State.FAILED, reason=None if is_invalid_body else reason)
            refusal = yield from self._send_dead_letter(item, destinations, reason, error, doubt=doubt)
            if refusal is not None:
                return refusal
            return MarkCompleted(LEGACY_FAILED if _stays_without_token(item) else DEAD_LETTERED)
        return (yield from self._reject_or_park(item, reason, error, doubt=doubt))

    def apply_delivery_limit(self, item: WorkItem, text: str, error: BaseException | None = None) -> PolicySteps:
        """Log `text`, and apply `on_max_deliveries` to a message that may not run again (TR-58)."""
        self._emit("delivery_limit", item, logging.ERROR, text)
        if self._declaration.options.on_max_deliveries == "acknowledge":
            return (yield from self.give_up(item, "delivery_limit"))
        return (yield from self.dead_letter(item, "delivery_limit", error))

    def give_up(self, item: WorkItem, outcome: str) -> PolicySteps:
        """Complete a failed message without a dead letter. A refused body gets the outcome that another message can take over."""
        if not leaves_key_unused(item):
            return MarkCompleted(outcome)
        yield from release_claim(self._context, item, State.RETRYING, lease=self._declaration.lease)
        return MarkCompleted(LEGACY_FAILED)

    def resume_dead_letter(self, item: WorkItem) -> PolicySteps:
        """Finish an interrupted attempt to dead-letter the message. If the earlier attempt had an In Doubt reason, keep that
        reason.
        """
        reason = item.entry.reason if item.entry is not None else None
        if reason is None or not reason.startswith(IN_DOUBT):
            return self.dead_letter(item, "unfinished")
        return self.dead_letter(item, reason, doubt=_DOUBTS.get(reason, "failed"))

    def dead_letter_in_doubt(self, item: WorkItem, reason: InDoubtReason) -> PolicySteps:
        """Dead-letter an In Doubt message, and acknowledge it.

        Its history entry stays unchanged, because the message has not failed (TR-34).
        """
        _keep_failed_run(item)
        if self.consumes_error_destination and item.has_left_broker and self._parking.can_park(item):
            return (yield from self._parking.park(item, reason))
        letter_reason = IN_DOUBT + reason
        if self.consumes_error_destination:
            return Redeliver(replace(RETRY, reason=letter_reason), delay_after_failures(item.arrival.delivery_count), in_order=True)
        destinations = self.loop_of(item).exits() if self.loop_has_ended(item) else self._destinations
        if not destinations:
            return (yield from self._reject_or_park(item, letter_reason, doubt=reason))
        return (yield from self._send_dead_letter(item, destinations, letter_reason, doubt=reason)) or FinalAction.ACCEPT

    def loop_of(self, item: WorkItem) -> DeadLetterLoop:
        """Return a `DeadLetterLoop`, which shows how often the message has passed through dead letter exchanges."""
        return DeadLetterLoop(item.arrival, self._declaration.name, self._declaration.destination)

    def loop_has_ended(self, item: WorkItem) -> bool:
        """Return whether the message has reached the delivery limit in a retry loop of dead letter exchanges."""
        return (
            not self.consumes_error_destination
            and item.parked is None
            and self.loop_of(item).has_ended(self._declaration.max_deliveries)
        )

    def _reject_or_park(
        self,
        item: WorkItem,
        reason: str,
        error: BaseException | None = None,
        refusal: JmsClientError | None = None,
        *,
        doubt: InDoubtReason,
    ) -> PolicySteps:
        """Reject the message so that the broker dead-letters it, or else park it, because no queue accepts its dead letter."""
        if item.parked is None and self._may_reject() and not item.has_left_broker:
            yield from release_claim(
                self._context, item, State.RETRYING if leaves_key_unused(item) else State.FAILED
            )  # FAILED stores a hash
            return self._reject(item, reason, error)
        if item.parked is not None or self._declaration.durable:
            properties: dict[str, PropertyValue] = {}
            if refusal is not None:
                earlier = DeadLetterRecord.read(readable(item.arrival.content).properties())
                properties = _with_failure(earlier, reason, error).properties() | {
                    COPY_REFUSED: describe_without_secrets(refusal, MAX_ERROR_LENGTH)
                }
            return (yield from self._parking.park(item, doubt, properties=properties))
        if item.has_left_broker:
            yield from release_claim(self._context, item, State.RETRYING)
            return Redeliver(replace(RETRY, reason=f"{reason}, and the trigger has no error_destination"))
        return Redeliver(RETRY, delay_after_failures(item.arrival.delivery_count), counted=True)

    def _may_reject(self) -> bool:
        """Return whether it is safe to reject a message, which requires a broker with built-in dead letter storage.

        A broker that routes rejected messages to an ordinary queue silently deletes them if no route is configured.
        """
        return not self._has_fallback and self._broker_dead_letters()

    def _send_dead_letter(
        self,
        item: WorkItem,
        destinations: list[Destination],
        reason: str,
        error: BaseException | None = None,
        *,
        doubt: InDoubtReason,
    ) -> OptionalSteps:
        """Send the dead letter to an error destination. Return None once it is on a queue, or else the message's outcome.

        The message stays unsettled between attempts, because the broker may delete it after too many redeliveries."""
        destinations = list(destinations)
        delay = SEND_RETRY_DELAY
        was_unsendable = False
        outcome_at_stop = RETRY if _only_count_shows_doubt(item, reason) else RELEASE
        while (refusal := (yield from self._attempt_send(item, destinations, reason, error))) is not None:
            has_left_broker = item.has_left_broker
            if self._should_reject_or_park(refusal, has_left_broker=has_left_broker):
                return (yield from self._reject_or_park(item, reason, error, refusal, doubt=doubt))
            item.unsendable = _is_invalid_message(refusal)
            was_unsendable |= item.unsendable
            addresses = " or ".join(map(display_name, destinations))
            text = f"cannot be sent to {addresses}: {refusal}; it stays unacknowledged until a send succeeds"
            self._emit("dead_letter_failed", item, logging.ERROR, text)

            outlasts_stop = has_left_broker and not _is_permanent(refusal)
            if self._stop.phase >= STOPPING and not outlasts_stop:
                return Redeliver(outcome_at_stop)
            is_back_at_broker = isinstance(refusal, ConnectionLostError) and not has_left_broker
            will_be_redelivered = is_back_at_broker and item.claimed and item.arrival.handed_over
            if item.parked is not None or will_be_redelivered:  # the entry is `failed`, so the next delivery retries the send
                return Redeliver(RETRY)

            max_delay = _max_send_delay(refusal)
            is_due = yield Wait(min(delay, max_delay), interruptible=not outlasts_stop, stage=DEAD_LETTERING)
            was_released = self._stop.detached and not has_left_broker
            if not is_due or was_released:
                return Redeliver(outcome_at_stop)
            if was_unsendable and self._is_superseded(item):
                return Redeliver(RETRY)
            delay = next_delay(delay, SEND_RETRY_DELAY, max_delay)
        return None

    def _is_superseded(self, item: WorkItem) -> bool:
        """Return whether a redelivery will make this dead letter again, so that it would arrive twice once the broker takes it.

        A message that the broker may not have kept, or that may expire, is never given up.
        """
        source = self._declaration.destination
        is_durable_source = self._declaration.subscription is not None or (
            isinstance(source, Queue) and not isinstance(source, TemporaryQueue)
        )
        is_kept = is_durable_source and not item.has_left_broker and not is_non_persistent(item.arrival)
        return is_kept and not item.arrival.expires_at and self._context.intake.has_lost(item.arrival)

    def _should_reject_or_park(self, refusal: JmsClientError, *, has_left_broker: bool) -> bool:
        """Return whether to stop trying a refused dead letter, because the history or the broker can store the message."""
        if has_left_broker:  # a crash between the attempts would lose the message
            return self._declaration.durable
        return _is_permanent(refusal) and (self._declaration.durable or self._may_reject())

    def _attempt_send(
        self, item: WorkItem, destinations: list[Destination], reason: str, error: BaseException | None
    ) -> Generator[Any, Any, JmsClientError | None]:
        """Send the dead letter to the first destination that does not refuse it permanently. Return the last error, or None on
        success.

        A destination that turns out to be a topic is removed from `destinations`, so that later attempts do not publish the message
        again.
        """
        refusal: JmsClientError | None = None
        for destination in list(destinations):
            skip_until, refusal = self._refusals.get(destination, (0.0, None))
            if refusal is not None and self._clock.monotonic() < skip_until:
                continue
            refusal = yield SendCopy(destination, self._failure_properties(item, reason, error), DEAD_LETTERING)
            if refusal is None:
                self._report_dead_letter(item, reason, destination.address)
            if refusal is None or not _is_permanent(refusal) or is_connection_loss(refusal):
                break  # a lost connection is no reason to prefer the next destination
            self._warn_of_refusal(destination, refusal, destinations)
            if _is_invalid_message(refusal):
                continue  # do not skip this destination in future, because it may accept other messages
            if isinstance(refusal.__cause__, NotAQueueError):
                continue  # a RabbitMQ exchange routed this message to no queue, but may route the next message
            if not isinstance(refusal, NotAQueueError):
                self._refusals[destination] = (self._clock.monotonic() + MAX_SEND_DELAY, refusal)
            elif len(destinations) > 1:
                destinations.remove(destination)
        return refusal

    def _reject(self, item: WorkItem, reason: str, error: BaseException | None = None) -> Redeliver:
        """Reject the message, so that the broker dead-letters it.

        The broker's dead letter may lack the run's token. The entry is therefore set to `retrying` afterwards, so that the
        message runs if it is requeued.
        """
        after_release = None
        if (failed_run_token := self._failed_run_token(item)) is not None:
            item.token = failed_run_token
            after_release = self._context.commands.release(
                item, State.RETRYING, 0.0, INVALID_BODY if leaves_key_unused(item) else None
            )
        self._report_dead_letter(item, reason, "the broker's error destination")
        return Redeliver(
            Outcome(verb=Verb.DEAD_LETTER, reason=reason, properties=self.outcome_properties(item, reason, error)),
            after_release=after_release,
        )

    def _failed_run_token(self, item: WorkItem) -> str | None:
        """Return the history's token for the message's failed or abandoned run, or None."""
        if item.claimed or item.unrecorded:
            return None if _stays_without_token(item) else item.token
        entry = item.entry
        if entry is None or entry.state is not State.PROCESSING or entry.lease_alive:
            return None
        return None if is_other_message(item, entry) else entry.token

    # -- reporting -----------------------------------------------------------------------------------------------------

    def _failure_properties(self, item: WorkItem, reason: str, error: BaseException | None) -> dict[str, PropertyValue]:
        declaration = self._declaration
        content = item.arrival.content
        wire = content.wire_details()
        token = self._failed_run_token(item)
        record = DeadLetterRecord(
            original_destination=None if isinstance(content, SetContent) else _origin(item, declaration.destination),
            service=declaration.service,
            trigger=declaration.name,
            subscription=declaration.subscription,
            stream_subscription=declaration.subscription if declaration.durable and declaration.has_stream_subscription else None,
            from_stream=declaration.destination.offset is not None or (wire and "x-stream-offset" in wire.annotations) or None,
            key=item.id if item.source == "key" else None,
            first_queue=first_queue(readable(content), declaration.name) if runs_each_copy(declaration) else None,
            deliveries=item.message.delivery_count,
            failed_at=self._clock.wall(),
            failed_run=token,
            history_ttl=None if token is None else float(declaration.history_ttl),
        )
        properties = _with_failure(record, reason, error).properties()
        if isinstance(content, SetContent):  # each member has its own origin and key
            del properties[ORIGINAL_DESTINATION], properties[KEY]
        return properties | self.loop_of(item).dead_letter_properties()

    def outcome_properties(self, item: WorkItem, reason: str, error: BaseException | None) -> dict[str, PropertyValue]:
        """Return the properties for a dead letter that the broker makes. They clear only what the message has."""
        properties = self._failure_properties(item, reason, error)
        present = readable(item.arrival.content).properties()
        return {name: value for name, value in properties.items() if value is not None or name in present}

    def _warn_of_refusal(self, destination: Destination, refusal: JmsClientError, destinations: list[Destination]) -> None:
        """Warn once per destination that it refuses dead letters, and explain what happens to failed messages instead."""
        if destination.address in self._reported_refusals:
            return
        self._reported_refusals.add(destination.address)
        name = self._declaration.name
        if destination != destinations[-1]:
            alternative = f"sent to {display_name(destinations[-1])}"
        elif self._may_reject():
            alternative = "dead-lettered by the broker, without the reason"
        elif self._declaration.durable:
            alternative = "parked in the history"
        else:
            alternative = "left unacknowledged, which can block the trigger; give it a writable error queue or a durable history"
        qualifier = "some " if _is_invalid_message(refusal) else ""
        text = (
            f"trigger {display_name(name)!r}: {qualifier}failed messages cannot be dead-lettered to "
            f"{display_name(destination)} ({refusal}): they are {alternative}"
        )
        emit("trigger", "error_destination_refused", text, level=logging.WARNING, trigger=name, destination=destination.address)

    def _report_dead_letter(self, item: WorkItem, reason: str, address: str) -> None:
        self._counters.dead_lettered += 1
        self._emit(
            "dead_lettered",
            item,
            logging.INFO,
            f"is dead-lettered ({reason}) to {display_name(address)}",
            reason=reason,
            destination=address,
        )


def _with_failure(record: DeadLetterRecord, reason: str, error: BaseException | None) -> DeadLetterRecord:
    if error is None:
        return replace(record, reason=reason, error_type=None, error_text=None, error_at=None)
    text = describe_without_secrets(error, MAX_ERROR_LENGTH)  # one line, because a line feed would break a STOMP header
    frames = printable(" > ".join(frames_of(error)), MAX_ERROR_LENGTH)
    return replace(record, reason=reason, error_type=type(error).__name__, error_text=text, error_at=frames)


def _only_count_shows_doubt(item: WorkItem, reason: str) -> bool:
    """Return whether a run without a claim is in doubt. Only a higher delivery count then keeps its message from being New."""
    return reason.startswith(IN_DOUBT) and item.arrival.handed_over and not item.claimed


def _max_send_delay(refusal: JmsClientError) -> float:
    """Return the longest delay before the next attempt to send a refused dead letter."""
    if classify(refusal) in BACKPRESSURE:
        return STANDSTILL_TTL / 2  # the health check forgets a destination that is not being tried
    has_ended_own_connection = isinstance(refusal, MessageTooLargeError) and is_connection_loss(refusal)
    return APART_INTERVAL if has_ended_own_connection else MAX_SEND_DELAY


def _is_permanent(error: BaseException | None) -> bool:
    """Return whether a send fails until the configuration changes: the queue is missing or forbidden, or rejects this message."""
    return error is not None and (isinstance(error, (ConfigurationError, *_MESSAGE_ERRORS)) or _is_permanent(error.__cause__))


def _is_invalid_message(error: BaseException | None) -> bool:
    """Return whether a send fails because of the message itself."""
    return error is not None and (isinstance(error, _MESSAGE_ERRORS) or _is_invalid_message(error.__cause__))


def _origin(item: WorkItem, source: Destination) -> str:
    """Return the address to which a dead letter is requeued.

    For a composite destination (`a,b`), return the message's own queue, because otherwise every member queue would get it.
    """
    # On IBM MQ, the queue manager part of a topic URI is the first level of the topic's name.
    if isinstance(source, Topic) and source.queue_manager:
        return Topic(source.name, queue_manager=source.queue_manager).route
    if item.arrival.content.source_queue is not None:
        return item.arrival.content.source_queue
    if "," not in source.name:
        return source.address
    members = [Queue(name).address for name in listed_names(source.name)]
    sent_to = readable(item.arrival.content).header("destination")
    return str(sent_to) if sent_to in members else source.address


def _keep_failed_run(item: WorkItem) -> None:
    """Reuse the history token of a requeued dead letter whose handler ran during a history outage (TR-70).

    The history entry still has that token. A new dead letter with a different token would count as a Duplicate when it is requeued.
    """
    if item.unrecorded and not item.claimed and item.failed_run and _TOKEN.fullmatch(item.failed_run):
        item.token = item.failed_run


def _stays_without_token(item: WorkItem) -> bool:
    """Return whether this is a requeued dead letter without a token, running during a history outage.

    Its next dead letter gets no token either, because the history entry could not record one (TR-70).
    """
    return item.unrecorded and not item.claimed and item.failed_run == ""
