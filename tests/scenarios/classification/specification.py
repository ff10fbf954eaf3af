"""The specification of New, Duplicate and In Doubt: what a worker must do with one message.

It restates `docs/reference/statuses.md` and `docs/operations/data-loss.md`, and imports no library code. Start at `expect`.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

EntryState = Literal[
    "none",
    "completed",
    "running",  # in another worker, which will complete it
    "just_crashed",  # looks like "running" until the lease expires
    "abandoned",
    "retrying",
    "parked",
    "dead_lettered",
    "requeued",  # the message is the dead letter of the entry's last run
]
End = Literal["acknowledged", "parked", "counted_as_copy", "dead_lettered", "returned"]

AFTER_LEASE: dict[EntryState, EntryState] = {"running": "completed", "just_crashed": "abandoned"}
"""The entries whose lease is alive, and the state in which each ends."""


class Cell(NamedTuple):
    """One situation. The table takes each dimension's values from its annotation, so a new field is a new dimension."""

    history: Literal["none", "memory", "durable", "cautious", "unavailable"] = "durable"
    entry: EntryState = "none"
    body: Literal["same", "other"] = "same"
    """Whether the message has the body of the message that left the entry."""
    delivery_count: Literal[1, 2, -1] = 1
    resolver: Literal["none", "new", "duplicate", "in_doubt", "raises"] = "none"
    in_doubt: Literal["park", "dead_letter", "run", "redeliver", "acknowledge"] = "park"

    abandoned: Literal["ask", "retry"] = "ask"
    in_progress: Literal["redeliver", "in_doubt"] = "redeliver"
    history_unavailable: Literal["suspend", "run", "resolver", "in_doubt"] = "suspend"
    non_persistent: Literal["check", "read_ahead", "bypass"] = "check"
    body_check: Literal[None, True, False] = None
    on_duplicate: Literal[False, True] = False
    persistent: Literal[True, False] = True
    key: Literal["uuid", "message_id", "id_from"] = "uuid"
    form: Literal["plain", "async", "concurrent", "batch", "micro_batch", "order_by", "transacted", "shared_transaction"] = "plain"

    @property
    def is_durable(self) -> bool:
        return self.history not in ("none", "memory")

    @property
    def skips_history(self) -> bool:
        return self.history == "none" or (self.non_persistent == "bypass" and not self.persistent)

    @property
    def continues_in_outage(self) -> bool:
        return self.history == "unavailable" and self.history_unavailable != "suspend"

    @property
    def compares_bodies(self) -> bool:
        if self.body_check is None:
            return self.key == "message_id" or self.entry in ("parked", "dead_lettered", "requeued")
        return self.body_check

    @property
    def reuses_id(self) -> bool:
        return self.body == "other" and self.compares_bodies

    def __str__(self) -> str:
        changed = (f"{name}={value!r}" for name, value in self._asdict().items() if value != self._field_defaults[name])
        return f"Cell({', '.join(changed)})"


class Outcome(NamedTuple):
    """What a worker does with one delivery."""

    waited: bool = False
    """Whether the message waited for another run's lease."""
    asked: bool = False
    """Whether the resolver was called."""
    doubted: bool = False
    """Whether the counter and the event `in_doubt` reported the message."""
    runs: tuple[str, ...] = ()
    """The `delivery.status` of each handler call."""
    answers: tuple[str, ...] = ()
    """The `delivery.status` of each call of `on_duplicate`."""
    end: End = "acknowledged"
    reason: str | None = None
    """The reason for which the message was parked or dead-lettered."""


NEW = Outcome(runs=("new",))
COPY = Outcome(end="counted_as_copy")


# -- one delivery -------------------------------------------------------------------------------------------------------


def expect(cell: Cell) -> Outcome:
    """Return the outcome of one delivery."""
    if cell.skips_history:
        return by_delivery_count(cell)
    if cell.history == "unavailable":
        return during_outage(cell)
    return by_entry(cell)


def by_delivery_count(cell: Cell) -> Outcome:
    """Apply the table under "Without a history"."""
    if cell.delivery_count == 1 or (cell.delivery_count == -1 and cell.resolver == "none"):
        return NEW
    return ask_resolver(cell, "redelivered")


def by_entry(cell: Cell) -> Outcome:
    """Apply the table under "How a history decides"."""
    if cell.reuses_id and cell.entry != "requeued":
        storing_policy = "park" if cell.is_durable else "dead_letter"
        return in_doubt(cell if cell.body_check else cell._replace(in_doubt=storing_policy), "id_reused")
    shares_transaction = cell.form == "shared_transaction"  # the handler's work exists only if its completed entry does
    match cell.entry:
        case "none":
            may_be_lost = cell.history == "cautious" and cell.delivery_count != 1
            return ask_resolver(cell, "history_lost") if may_be_lost and not shares_transaction else NEW
        case "retrying" | "requeued":
            return NEW
        case "completed" | "dead_lettered":
            return duplicate(cell)
        case "parked":
            return COPY
        case "running" | "just_crashed":
            return during_other_run(cell)
        case "abandoned":
            return NEW if shares_transaction or cell.abandoned == "retry" else ask_resolver(cell, "abandoned")


def during_other_run(cell: Cell) -> Outcome:
    if cell.in_progress == "in_doubt" and cell.resolver == "none":
        return in_doubt(cell, "in_progress")
    return expect(later(cell))._replace(waited=True)


def during_outage(cell: Cell) -> Outcome:
    match cell.history_unavailable:
        case "suspend":
            return by_entry(cell)  # once the history is back
        case "run":
            return by_delivery_count(cell)
        case "resolver":
            return ask_resolver(cell, "history_unavailable")
        case "in_doubt":
            return in_doubt(cell, "history_unavailable")


def ask_resolver(cell: Cell, reason: str) -> Outcome:
    """Decide a message that may have run. The resolver comes before `in_doubt`."""
    match cell.resolver:
        case "none":
            return in_doubt(cell, reason)
        case "new":
            outcome = NEW
        case "duplicate" if may_lose_sends(cell, reason):
            storing_policy = "park" if cell.is_durable else "dead_letter"
            outcome = in_doubt(
                cell._replace(in_doubt=storing_policy) if cell.in_doubt in ("run", "redeliver") else cell, "maybe_unsent"
            )
        case "duplicate":
            outcome = duplicate(cell)
        case "in_doubt":
            outcome = in_doubt(cell, "resolver")
        case "raises":
            outcome = in_doubt(cell, "resolver_failed")
    return outcome._replace(asked=True)


def may_lose_sends(cell: Cell, reason: str) -> bool:
    """Return whether a Duplicate could lose outgoing messages. The handler takes a `Delivery`, and has completed no call."""
    may_have_crashed = reason in ("abandoned", "history_lost") or cell.delivery_count == 2
    return may_have_crashed and not cell.on_duplicate and cell.in_doubt != "acknowledge"


def duplicate(cell: Cell) -> Outcome:
    return Outcome(answers=("duplicate",) if cell.on_duplicate else ())


def in_doubt(cell: Cell, reason: str) -> Outcome:
    """Apply the `in_doubt` policy."""
    match cell.in_doubt:
        case "park":
            outcome = park(cell, reason)
        case "dead_letter":
            outcome = Outcome(end="dead_lettered", reason=reason)
        case "run":
            outcome = Outcome(runs=("in_doubt",))
        case "redeliver":
            outcome = Outcome(end="returned")
        case "acknowledge":
            outcome = Outcome(end="acknowledged")
    return outcome._replace(doubted=True)


def park(cell: Cell, reason: str) -> Outcome:
    """Park a message. If it was classified without the history, it now meets its entry, which may settle the doubt."""
    is_open = cell.entry in ("none", "abandoned", "retrying") or (cell.entry == "requeued" and cell.skips_history)
    if cell.reuses_id or reason == "in_progress" or is_open:
        return Outcome(end="parked", reason=reason)
    return by_entry(cell)


# -- the deliveries that follow -----------------------------------------------------------------------------------------


def expect_all(cell: Cell) -> dict[str, Outcome]:
    """Return the outcome of the delivery, and of the steps that follow once any outage and any other run have ended.

    An operator requeues a dead letter twice. In other cases the producer resends the message, unless the broker still has it.
    """
    first = expect(cell)
    if first.end == "returned":
        return {"delivery": first}
    if first.end == "dead_lettered":
        return {"delivery": first} | expect_requeues(cell, first)
    return {"delivery": first, "resend": expect_resend(cell, first)}


def expect_requeues(cell: Cell, first: Outcome) -> dict[str, Outcome]:
    """Return the outcomes of requeuing one dead letter twice."""
    if first.reason == "id_reused":
        return {"requeue": NEW, "second requeue": duplicate(cell)}
    requeued = after(cell, first)._replace(persistent=True)  # like every dead letter
    # A dead letter overrides an abandoned run only if its worker saw that the run was abandoned.
    has_read_entry = not (cell.continues_in_outage or cell.skips_history)
    if requeued.entry == "abandoned" and first.reason != "in_progress" and has_read_entry:
        requeued = requeued._replace(entry="requeued")
    outcome = expect(requeued)
    return {"requeue": outcome, "second requeue": expect(after(requeued, outcome))}


def expect_resend(cell: Cell, outcome: Outcome) -> Outcome:
    """Return the outcome of a producer's resend, given the outcome of the first delivery."""
    if outcome.end == "parked" and cell.reuses_id and not cell.skips_history:  # the other body is parked under a key of its own
        follows_policy = cell.body_check and cell.in_doubt != "park"  # the first was parked only as `maybe_unsent`
        return in_doubt(cell, "id_reused") if follows_policy else COPY._replace(doubted=True)
    resend = after(cell, outcome)
    if resend.entry == "requeued":  # a producer's message does not name the failed run
        resend = resend._replace(entry="dead_lettered")
    return expect(resend)


def after(cell: Cell, outcome: Outcome) -> Cell:
    """Return the situation of the next message with the same key and body."""
    following = later(cell)._replace(delivery_count=1)
    if outcome.end == "parked" and cell.entry != "running":  # a run that completes also settles its parked copy
        return following._replace(entry="parked", body="same")
    if is_recorded(later(cell) if outcome.waited else cell, outcome):
        return following._replace(entry="completed", body="same")
    return following


def is_recorded(cell: Cell, outcome: Outcome) -> bool:
    """Return whether the history records the delivery as completed."""
    is_entry_occupied = cell.entry in (*AFTER_LEASE, "parked") or (cell.reuses_id and cell.entry != "requeued")
    if is_entry_occupied:
        return False
    if outcome.asked and cell.resolver == "duplicate" and not outcome.runs:
        return not (outcome.doubted or cell.continues_in_outage or cell.skips_history) and cell.history != "none"
    return bool(outcome.runs)  # a run during an outage is recorded when the history is back


def later(cell: Cell) -> Cell:
    """Return the situation once the history is available and no lease is alive."""
    history = "durable" if cell.history == "unavailable" else cell.history
    return cell._replace(history=history, entry=AFTER_LEASE.get(cell.entry, cell.entry))
