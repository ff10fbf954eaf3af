"""The ways of a message that is not processed now: to the error destination, into the history, or back to the provider.

Scripts as those of `processing`. Nothing here knows why a message goes. Source: rules TR-34, TR-45, TR-46, TR-70, R09.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Generator
from dataclasses import replace
from typing import Any

from jmsclient.destination import Destination
from jmsclient.errors import (
    ConfigurationError,
    JmsClientError,
    MessageFormatError,
)
from jmsclient.events import emit
from jmsclient.history.commands import DEAD_LETTERED, FAILED_ONCE
from jmsclient.history.contract import new_token, stored_id
from jmsclient.history.entries import Reply, State
from jmsclient.jms.failures import wait_after
from jmsclient.message import PropertyValue
from jmsclient.transport.contract import RELEASE, RETRY, Outcome, Verb
from jmsclient.trigger.dead_letters import TRIGGER, failure_properties
from jmsclient.trigger.effects import Ask, Back, Done, Ending, Later, SendCopy, Step, Way
from jmsclient.trigger.identity import body_hash
from jmsclient.trigger.in_flight import QUIET, InFlight
from jmsclient.trigger.joins import SetContent
from jmsclient.trigger.unreadable import envelope_of
from jmsclient.trigger.work import Work

COPY_AGAIN = 1.0
"""Seconds until a copy that could not be sent is tried again."""
MOVED_ON_PAUSE = 0.1
"""Seconds until a message is decided again whose entry changed while it was parked."""
IN_DOUBT = "in_doubt: "
"""What the reason of a dead letter begins with that was In Doubt."""
OTHER_KEY = ("id_reused", "unknown_version")
"""Reasons to park under a key of its own, because the id's own entry is in use: by another message, by another version."""
_TOKEN = re.compile(r"[\w-]{1,64}", re.ASCII)
"""What a token looks like. Any sender can set the property, and not every store takes every text."""


class Disposal:
    """`error_destination` is the trigger's or the provider's (None: neither is known); `rejects` says whether the provider
    dead-letters by itself when told to; `entry_changed` is the way of a message that the history refuses to park."""

    def __init__(
        self,
        in_flight: InFlight,
        *,
        error_destination: Destination | None,
        rejects: Callable[[], bool],
        entry_changed: Callable[[Work, Reply], Way],
    ) -> None:
        self._in_flight = in_flight
        self._clock = in_flight.clock
        self._counters = in_flight.counters
        self._declaration = in_flight.declaration
        self._tell = in_flight.tell
        self._error_destination = error_destination
        self._rejects = rejects
        self._entry_changed = entry_changed
        self._told_refused: set[str] = set()
        self.at_its_end = error_destination is not None and error_destination.address == self._declaration.destination.address
        """The trigger works on its own error destination: there is no other place, so its messages stay, whatever their count."""

    # -- to the error destination (TR-45) ------------------------------------------------------------------------------

    def dead_letter(self, work: Work, reason: str, error: BaseException | None = None) -> Way:
        """Entry `failed`, a full copy with the reason and the token of the run to the error destination, `completed`, accept. A
        delivery that finds `failed` goes on from there, so that a kill between two of these steps loses nothing."""
        _keep_failed_run(work)
        if self.at_its_end and work.parked is None:
            return (yield from self.redeliver(work, error, wait_after(work.arrival.delivery_count), reason))
        if self._error_destination is not None:
            yield from self.release(work, State.FAILED)
            refused = yield from self._copy(work, self._error_destination, reason, error)
            if refused is not None:
                return refused
            return Done(FAILED_ONCE if _stays_without_token(work) else DEAD_LETTERED)
        return (yield from self._without_copy(work, reason, error))

    def dead_letter_in_doubt(self, work: Work, reason: str) -> Way:
        """A copy to the error destination, then accept. The entry stays as it is, for the message has not failed (TR-34)."""
        _keep_failed_run(work)
        reason = IN_DOUBT + reason
        if self.at_its_end:
            return Back(replace(RETRY, reason=reason), wait_after(work.arrival.delivery_count), in_order=True)
        if self._error_destination is None:
            return (yield from self._without_copy(work, reason))
        return (yield from self._copy(work, self._error_destination, reason)) or Ending.ACCEPT

    def _without_copy(self, work: Work, reason: str, error: BaseException | None = None) -> Way:
        """There is no queue for copies, or none that takes them: the provider dead-letters the message by itself, or it is parked.
        Without a durable history it comes again, until the provider's limit ends that."""
        if work.parked is None and self._rejects():
            yield from self.release(work, State.FAILED)
            return self._reject(work, reason, error)
        if work.parked is not None or self._declaration.durable:
            return (yield from self.park(work, reason.removeprefix(IN_DOUBT) if reason.startswith(IN_DOUBT) else "failed"))
        return Back(RETRY, wait_after(work.arrival.delivery_count), counted=True)

    def _copy(
        self, work: Work, destination: Destination, reason: str, error: BaseException | None = None
    ) -> Generator[Any, Any, Ending | Done | Back | Later | None]:
        """A full copy to the error destination. None: it is there; else how the message ends that could not be copied.

        What a handler saw goes back counted, so that the provider's limit ends it. Else it would come again at once and without an
        end, so it is tried again after a while."""
        work.copying = True
        refused: JmsClientError | None = yield SendCopy(destination, self._why(work, reason, error))
        if refused is None:
            self._tell_dead_letter(work, reason, destination.address)
            return None
        if isinstance(refused, ConfigurationError) or isinstance(refused.__cause__, ConfigurationError):  # it always will be
            work.copying = False
            self._tell_no_copies(destination, refused)
            return (yield from self._without_copy(work, reason, error))
        stopping = self._in_flight.stopping
        self._tell("dead_letter_failed", work, logging.ERROR, f"cannot be sent to {destination.address}: {refused}")
        if work.arrival.handed_over or work.arrival.settled or work.parked is not None or stopping:
            return Back(RELEASE if stopping else RETRY)
        return Later(COPY_AGAIN)

    def _reject(self, work: Work, reason: str, error: BaseException | None = None) -> Back:
        """The provider dead-letters the message by itself, and may not say which run failed. So the entry is open afterwards, and
        whoever puts the message back has it run."""
        then = None
        if (run := self._run_of(work)) is not None:
            work.token = run
            then = self._in_flight.commands.release(work, State.RETRYING, 0.0)
        self._tell_dead_letter(work, reason, "the provider's error destination")
        return Back(Outcome(verb=Verb.DEAD_LETTER, reason=reason, properties=self._why(work, reason, error)), then=then)

    def _run_of(self, work: Work) -> str | None:
        """The token that the history has for the run of this message which failed, or which nobody knows the end of."""
        if work.claimed or work.unrecorded:
            return None if _stays_without_token(work) else work.token
        entry = work.entry
        if entry is None or entry.state is not State.PROCESSING or entry.lease_alive:
            return None
        is_another = work.body_hash is not None and entry.body_hash not in (None, work.body_hash)  # TR-47
        return None if is_another else entry.token

    # -- into the history (TR-34) --------------------------------------------------------------------------------------

    def park(self, work: Work, reason: str) -> Way:
        """A full copy together with the entry, in one step; then accept."""
        work.renew_at = None
        if work.id is None:  # each such copy gets an id of its own (TR-32)
            work.id, work.source = f"none:{new_token()}", "made-up"
        elif reason in OTHER_KEY and work.source != reason:
            work.id, work.source = stored_id(f"{work.id}#{_digest(work)}"), reason
        envelope = work.parked.envelope if work.parked is not None else envelope_of(work.arrival.content)
        reply: Reply = yield Ask(self._in_flight.commands.park(work, reason, envelope))
        if reply.done:
            self._counters.parked += 1
            self._tell("parked", work, QUIET, "is parked", reason=reason)
            return Ending.ACCEPT
        if work.parked is not None:
            return Back(RELEASE)
        return (yield from self._entry_changed(work, reply))

    # -- back to the provider (TR-46) ----------------------------------------------------------------------------------

    def redeliver(self, work: Work, error: BaseException | None, wait: float = 0.0, reason: str = "handler_failed") -> Way:
        """Back to the provider as a planned redelivery, to come `wait` seconds later: New, whatever its count says (TR-46). What
        nobody could read goes back counted too, or it would come for ever."""
        if self._in_flight.stopping:
            return (yield from self.postpone(work))
        why = reason if error is None else type(error).__name__
        outcome = replace(RETRY, reason=why, properties=self._why(work, reason, error))
        yield from self.release(work, State.RETRYING)
        return Back(outcome, wait, counted=True, in_order=True)

    def postpone(self, work: Work, error: BaseException | None = None) -> Way:
        """A planned redelivery because the trigger stops or is suspended, no fault of the message's: it uses up no limit."""
        yield from self.release(work, State.RETRYING)
        return Back(RELEASE if error is None else replace(RELEASE, reason=type(error).__name__))

    def release(self, work: Work, to: State, *, lease: float = 0.0) -> Step:
        """Write what is planned for the message. A `lease` (seconds) is kept and renewed; without one the lease is over. Without a
        claim there is nothing to write."""
        if not lease:
            work.renew_at = None
        if work.claimed:
            yield Ask(self._in_flight.commands.release(work, to, lease))
            self._tell("released", work, QUIET, f"is {to.value}", state=to.value)

    # -- telling -------------------------------------------------------------------------------------------------------

    def _why(self, work: Work, reason: str, error: BaseException | None) -> dict[str, PropertyValue]:
        address = None if isinstance(work.arrival.content, SetContent) else self._declaration.destination.address
        why = failure_properties(work.message, address, reason, error, self._clock.wall(), self._run_of(work))
        return {**why, TRIGGER: self._declaration.name}

    def _tell_no_copies(self, destination: Destination, refused: JmsClientError) -> None:
        """Once, and the usual place is not tried again: some providers end the whole link over it."""
        if self._declaration.error_destination is None:
            self._error_destination = None
        if destination.address in self._told_refused:
            return
        self._told_refused.add(destination.address)
        name = self._declaration.name
        instead = "parked in the history" if self._declaration.durable else "given back, until the provider's limit ends that"
        if self._rejects():
            instead = "dead-lettered by the provider, without the reason"
        text = f"trigger {name!r}: what fails cannot be copied to {destination.address} ({refused}): it is {instead}"
        emit("trigger", "error_destination_refused", text, level=logging.WARNING, trigger=name, destination=destination.address)

    def _tell_dead_letter(self, work: Work, reason: str, where: str) -> None:
        self._counters.dead_lettered += 1
        self._tell(
            "dead_lettered", work, logging.INFO, f"is dead-lettered ({reason}): on {where}", reason=reason, destination=where
        )


def _keep_failed_run(work: Work) -> None:
    """A dead letter that was put back while the history is away goes on under the token that it came with. Its entry still has that
    one, so a copy that named a new run would be a Duplicate when it is put back in turn (TR-70)."""
    if work.unrecorded and not work.claimed and work.failed_run and _TOKEN.fullmatch(work.failed_run):
        work.token = work.failed_run


def _stays_without_token(work: Work) -> bool:
    """A dead letter that comes without a token while the history is away gets none, for its entry could not learn it (TR-70)."""
    return work.unrecorded and not work.claimed and work.failed_run == ""


def _digest(work: Work) -> str:
    """A few characters that are the same for every copy of one message, so that it is parked once."""
    try:
        return (work.body_hash or body_hash(work.message)).hex()[:16]
    except MessageFormatError:
        return "unreadable"
