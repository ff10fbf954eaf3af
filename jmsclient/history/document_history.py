"""The calls that applications make on a history, with or without a worker. Each is built on the operations of `HistoryStore`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from uuid import UUID

from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, IllegalStateError, LeaseLostError
from jmsclient.history import step_decisions
from jmsclient.history.commands import Claim, Command, Complete, Entry, Park, Release, Renew, Reply, State, Status
from jmsclient.history.contract import HistoryStore
from jmsclient.history.decisions import decide_message
from jmsclient.history.ids import stored_id
from jmsclient.history.listing import Instant, KeySelection, Listing, log_gap
from jmsclient.history.names import HistoryNames, find_entries, search_trigger
from jmsclient.history.report import KeyReport, find_steps, key_text, report_keys
from jmsclient.history.results import Claimed, ParkedMessage
from jmsclient.history.steps import Step
from jmsclient.history.tokens import new_token


class DocumentHistory(HistoryStore):
    """The record of processed messages, and the base class of history stores."""

    def report(self, trigger: str, keys: Iterable[str | int | UUID]) -> list[KeyReport]:
        """Tell what happened to each of a trigger's keys, as `jmsclient history show` does. 500 keys take a few round trips.

        Args:
            trigger: The trigger's `name=`, or else its destination, such as "orders".
            keys: Keys from `id_from`, `uuid` properties or message ids, or the forms that listings show.

        Returns:
            One report for each key, in their order.

        Raises:
            ConfigurationError: `keys` is a single string, or a key has another type.
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        return list(report_keys(self, trigger, keys))

    def reports(
        self,
        trigger: str | None = None,
        *,
        since: Instant | None = None,
        before: Instant | None = None,
        state: str | Iterable[str] | None = None,
        on_gap: Callable[[str], object] | None = None,
    ) -> Iterator[KeyReport]:
        """List the keys by the time of their last change, as `jmsclient history list` does. This reads all entries first.

        A message that has left no entry, such as one without a key, is not listed. Only its dead letter shows it.

        Args:
            trigger: A trigger's `name=`, or else its destination, such as "orders". None means all triggers.
            since: The earliest `updated_at` to list: a `datetime`, a `date`, a Unix time, or a `timedelta` for an age. A date, and
                a time without a zone, are local.
            before: The end of the period, which is not included, in the same forms.
            state: The state to list, such as "dead-lettered", or several. None means all.
            on_gap: Called before the first report with a sentence for each reason why keys may be missing: the retention, a data
                loss, or compact entries. Default: log a warning.

        Returns:
            One report for each key, oldest first. Keep the history open while you iterate.

        Raises:
            ConfigurationError: An argument is invalid.
            UnsupportedFeatureError: The store cannot scan its entries.
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        if not isinstance(trigger, str | None):
            raise ConfigurationError(f"trigger={trigger!r}: expected a trigger's name, or None for all triggers")
        selection = KeySelection.of(since, before, state)
        return Listing(self, HistoryNames(self), trigger, selection, on_gap=on_gap or log_gap).reports()

    def lookup(self, trigger: str, id: str, *, source: str | None = None) -> Entry | None:  # noqa: A002
        """Read the stored entry of a key. To learn what happened to a message, call `report` instead.

        Args:
            trigger: The trigger's `name=`, or else its destination, such as "orders".
            id: The message's key, as for `report`.
            source: Search only ids of this origin: "uuid" for that property, "key" for `id_from`, or "JMSMessageID".

        Returns:
            The entry, or the latest of several. None does not mean that the message was never handled.

        Raises:
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        key = key_text(id)
        found = search_trigger(self, trigger, key, lambda name: find_entries(self, name, [key], source)[0])
        return found[0].entry if found else None

    def get(self, trigger: str, id: str) -> ParkedMessage | None:  # noqa: A002
        """Find a parked message whose decision is missing or not yet applied.

        Args:
            trigger: The trigger's `name=`, or else its destination, such as "orders".
            id: The message's id, or the hashed form that listings show for a long id.

        Returns:
            The message, or None.

        Raises:
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        return next(iter(search_trigger(self, trigger, id, lambda name: self.find_parked(id, name))), None)

    def decide(
        self,
        trigger: str,
        id: str,  # noqa: A002
        status: Status | str,
        by: str,
        *,
        source: str | None = None,
    ) -> None:
        """Resolve a parked message. The decision can be changed until a worker starts to apply it.

        Args:
            trigger: The trigger's `name=`, or else its destination, such as "orders".
            id: The message's id, or the hashed form that listings show for a long id.
            status: NEW has a worker run the message. DUPLICATE settles it as done.
            by: The name of the person who decides. It is stored with the time of the decision.
            source: The id's source, needed only if two parked messages have the same id.

        Raises:
            IllegalStateError: No such message is parked.
            ConfigurationError: The status is invalid, `by` is empty, or the id is ambiguous.
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        decide_message(self, HistoryNames(self).resolve(trigger, id), id, status, by, source=source)

    def steps(self, trigger: str, id: str) -> list[Step]:  # noqa: A002
        """Read the steps that `Delivery.once` has recorded for a message.

        Args:
            trigger: The trigger's `name=`, or else its destination, such as "orders".
            id: The message's key, as for `report`.

        Returns:
            The steps, in the order of their first start.

        Raises:
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        key = key_text(id)
        return search_trigger(self, trigger, key, lambda name: find_steps(self, name, key))

    def decide_step(
        self,
        trigger: str,
        id: str,  # noqa: A002
        *,
        done: bool,
        by: str,
        result: object = step_decisions.NO_RESULT,
        step: str | None = None,
    ) -> None:
        """Record whether a parked message's unfinished step happened. Once no step is unfinished, a worker runs the message.

        Args:
            trigger: The trigger's `name=`, or else its destination, such as "orders".
            id: The message's id, or the hashed form that listings show for a long id.
            done: True has the handler skip the step. False has it call the step's function again.
            by: The name of the person who decides.
            result: The result of a step that happened. Required if its function is annotated to return something.
            step: The step's name, if several are unfinished.

        Raises:
            IllegalStateError: No such message is parked, it has no such step, or the step's function has returned.
            ConfigurationError: An argument is missing or invalid.
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        if (parked := self.get(trigger, id)) is None:
            raise IllegalStateError(f"no message {id!r} of trigger {display_name(trigger)!r} is In Doubt")
        step_decisions.decide_step(self, parked, done=done, by=by, name=step, result=result)

    # -- single commands --------------------------------------------------------------------------------------------

    def claim(
        self,
        trigger: str,
        id: str,  # noqa: A002
        *,
        source: str = "JMSMessageID",
        token: str | None = None,
        lease: float | None = 30.0,
        history_ttl: float = 86400.0,
        take_over: bool = False,
    ) -> Claimed:
        """Record that processing has started. Of several concurrent claims, at most one succeeds.

        Args:
            trigger: The trigger's `name=`, or else its destination in the form "queue:///orders".
            id: The message's id.
            source: The origin of the id, such as `JMSMessageID`. It is part of the entry's key.
            token: Identifies the claim. Default: a new token.
            lease: Seconds that the claim lasts without renewal. None holds it until the entry expires.
            history_ttl: Seconds to keep the entry.
            take_over: Also claim an abandoned entry.

        Returns:
            Whether the claim succeeded, with its token and the previous entry.

        Raises:
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        token = token or new_token()
        command = Claim(
            trigger=trigger,
            id=stored_id(id),
            source=source,
            token=token,
            lease=lease,
            history_ttl=history_ttl,
            take_over=take_over,
        )
        reply = self.exchange([command])[0]
        return Claimed(claimed=reply.done, entry=reply.entry, token=token, fencing_token=reply.fencing_token, attempt=reply.attempt)

    def complete(
        self,
        trigger: str,
        id: str,  # noqa: A002
        *,
        token: str,
        source: str = "JMSMessageID",
        outcome: str = "done",
        history_ttl: float = 86400.0,
    ) -> None:
        """Record that processing has finished.

        Args:
            trigger: The trigger's `name=`, or else its destination in the form "queue:///orders".
            id: The message's id.
            token: The claim's token.
            source: The origin of the id, such as `JMSMessageID`. It is part of the entry's key.
            outcome: The outcome to record.
            history_ttl: Seconds to keep the entry.

        Raises:
            LeaseLostError: Another owner holds the entry.
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        self._exchange_as_owner(
            Complete(trigger=trigger, id=stored_id(id), source=source, token=token, outcome=outcome, history_ttl=history_ttl)
        )

    def release(
        self,
        trigger: str,
        id: str,  # noqa: A002
        *,
        token: str,
        source: str = "JMSMessageID",
        to: State | None = None,
        lease: float = 0.0,
        reason: str | None = None,
        history_ttl: float = 86400.0,
    ) -> None:
        """Give up a claim; see `Release`.

        Args:
            trigger: The trigger's `name=`, or else its destination in the form "queue:///orders".
            id: The message's id.
            token: The claim's token.
            source: The origin of the id, such as `JMSMessageID`. It is part of the entry's key.
            to: RETRYING, FAILED, or None to undo the claim.
            lease: Seconds to keep the lease; 0 ends it.
            reason: The reason to record.
            history_ttl: Seconds to keep the entry.

        Raises:
            LeaseLostError: Another owner holds the entry.
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        self._exchange_as_owner(
            Release(
                trigger=trigger,
                id=stored_id(id),
                source=source,
                token=token,
                to=to,
                lease=lease,
                reason=reason,
                history_ttl=history_ttl,
            )
        )

    def renew(
        self,
        trigger: str,
        id: str,  # noqa: A002
        *,
        token: str,
        source: str = "JMSMessageID",
        lease: float | None = 30.0,
        history_ttl: float = 86400.0,
    ) -> None:
        """Extend a claim's lease.

        Args:
            trigger: The trigger's `name=`, or else its destination in the form "queue:///orders".
            id: The message's id.
            token: The claim's token.
            source: The origin of the id, such as `JMSMessageID`. It is part of the entry's key.
            lease: Seconds that the claim lasts without renewal. None holds it until the entry expires.
            history_ttl: Seconds to keep the entry.

        Raises:
            LeaseLostError: Another owner holds the entry.
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        self._exchange_as_owner(
            Renew(trigger=trigger, id=stored_id(id), source=source, token=token, lease=lease, history_ttl=history_ttl)
        )

    def park(
        self,
        trigger: str,
        id: str,  # noqa: A002
        *,
        token: str,
        envelope: bytes,
        reason: str,
        source: str = "JMSMessageID",
        delivery_count: int = -1,
    ) -> Reply:
        """Mark an entry In Doubt and store a copy of its message, atomically; see `Park`.

        Args:
            trigger: The trigger's `name=`, or else its destination in the form "queue:///orders".
            id: The message's id.
            token: The claim's token.
            envelope: The message, encoded by `jmsclient.message.envelope`.
            reason: Why the message is In Doubt.
            source: The origin of the id, such as `JMSMessageID`. It is part of the entry's key.
            delivery_count: The delivery count, or -1 if unknown.

        Returns:
            The store's reply.

        Raises:
            HistoryUnavailableError: The store failed or did not respond in time.
        """
        command = Park(
            trigger=trigger,
            id=stored_id(id),
            source=source,
            token=token,
            envelope=envelope,
            reason=reason,
            delivery_count=delivery_count,
        )
        return self.exchange([command])[0]

    def _exchange_as_owner(self, command: Command) -> None:
        reply = self.exchange([command])[0]
        if reply.lease_lost:
            raise LeaseLostError(
                f"trigger {display_name(command.trigger)!r}, id {command.id!r}: another owner holds the entry; "
                f"do not acknowledge this message"
            )
