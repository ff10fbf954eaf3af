"""The invariants that must hold at the end of every schedule. Each yields a description of every violation."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import combinations

from jmsclient.errors import CloseTimeout, RequestTimeoutError
from jmsclient.trigger.declaration.rates import parse_rate
from jmsclient.trigger.execution.dead_letters import REASON
from tests.scenarios.simulation.deployment import Deployment
from tests.scenarios.simulation.handler import NUMBER
from tests.scenarios.simulation.middleware import STAMP
from tests.scenarios.simulation.orders import Order, Run

HARMLESS = {"set_clock", "suspend", "recall", "send_again"}
"""Faults that interrupt no run and lose no response."""
REFUSING = {"refuse_sends", "fill_queue"}
DELAYING = {"freeze", "cut_link", "stall_link", "lose_broker", "lose_history", "stall_history", "overtake_request"}
"""Faults that make a worker wait until a timeout."""
EXPIRING = {"freeze", "lose_history", "stall_history", "overtake_request"}
"""Faults that can end the lease of a live worker."""
CLOSING = {"kill", "restart", "disable", "cut_link", "lose_broker", "stall_link", "freeze"}
"""Faults that can close a receiver, which ends its subscription and loses the messages that it has read ahead."""


class Findings:
    """The final state of the broker and the history, after the workers have stopped."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.application = application = deployment.application
        self.drawn = application.drawn
        self.orders = application.orders.values()
        self.faults = set(deployment.faults)
        self.outputs = [deployment.broker.waiting(queue) for queue in application.outputs]
        """The messages in each output queue. With an outbox, duplicates are removed, as a downstream trigger would remove them."""
        accepts_duplicates = self.drawn.in_doubt == "run" or self.drawn.abandoned == "retry"
        self.may_send_again = accepts_duplicates and not self.drawn.transacted and bool(self.faults & CLOSING)
        """Whether a send that the broker has not confirmed may have been repeated."""
        self.repeated = 0
        if self.drawn.outbox:
            copies, self.outputs = self.outputs, [_first_copies(messages) for messages in self.outputs]
            self.repeated = sum(map(len, copies)) - sum(map(len, self.outputs))
        self.arrived: dict[str, Counter[tuple[int, int]]] = defaultdict(Counter)
        """The number of times that each message arrived, by run name."""
        for queue, messages in enumerate(self.outputs):
            for message in messages:
                self.arrived[message.body()][queue, message.properties()[NUMBER]] += 1
        letters = [one for queue in deployment.dead_letter_queues for one in deployment.broker.waiting(queue)]
        self.dead_letters = [(one.body(), one.properties().get(REASON, "")) for one in letters]

    def has_sent_all(self, run: Run) -> bool:
        expected = self.drawn.outputs * self.drawn.sends if run.sent_before_error is None else run.sent_before_error
        return len(self.arrived[run.name]) == expected

    def is_whole(self, run: Run) -> bool:
        return run.outcome == "returned" and self.has_sent_all(run) and (run.committed or self.drawn.parameter != "transaction")

    def effective(self, order: Order) -> list[str]:
        """Return the names of the runs that took effect. Without a transaction, every run that did not fail counts."""
        if self.drawn.transacted:
            return [run.name for run in order.runs if self.arrived[run.name]]
        if self.drawn.parameter == "transaction":
            return [run.name for run in order.runs if run.committed]
        return [run.name for run in order.runs if run.outcome != "failed"]

    def is_checked(self, order: Order) -> bool:
        """Return whether the order is checked against the history."""
        return self.drawn.history and (order.persistent or self.drawn.non_persistent == "check")

    def copies(self, order: Order) -> int:
        """Return the number of copies of the order that were sent to the workers."""
        return order.sent * (len(self.deployment.hosts) if self.drawn.source == "topic" else 1)

    def outlasted(self, order: Order, seconds: float | None) -> bool:
        return seconds is not None and any(run.ended - run.began > seconds - 0.2 for run in order.runs)

    def refusal_fails_transaction(self) -> bool:
        """Return whether a refused send may have failed a transaction.

        A full queue always fails it. A paused queue fails it only by raising in a handler that sends through its session.
        """
        return self.drawn.transacted and bool(self.faults & (REFUSING if self.drawn.parameter == "session" else {"fill_queue"}))

    def may_be_doubted(self, order: Order) -> bool:
        """Return whether anything happened that can make the order In Doubt (TR-35, TR-43, TR-46)."""
        drawn = self.drawn
        rolled_back_with_another = drawn.transacted and any(one.oversized for run in order.runs for one in run.call)
        return (
            not self.faults <= HARMLESS | REFUSING
            or (drawn.handler in ("plain", "decorated") and self.outlasted(order, drawn.timeout))
            or self.outlasted(order, drawn.max_run_time)
            or (drawn.in_progress == "in_doubt" and self.copies(order) > 1)
            or (not self.is_checked(order) and (order.has_failed or rolled_back_with_another or bool(self.faults - {"set_clock"})))
            or (drawn.read_ahead and not order.persistent and drawn.parameter == "transaction" and bool(self.faults & REFUSING))
            or drawn.expires < 86400
            or (drawn.gathers and order.has_failed and drawn.on_error == "redeliver")  # the broker no longer has the set
        )

    def may_be_dropped(self, order: Order) -> bool:
        """Return whether a setting allows the order to be dropped."""
        drawn, closed = self.drawn, bool(self.faults & CLOSING)
        released = order.has_failed and (drawn.on_error == "redeliver" or drawn.on_retry_failure == "suspend")
        return (
            order.suppressed
            or (drawn.on_error == "acknowledge" and (order.has_failed or self.refusal_fails_transaction()))
            or (drawn.in_doubt == "acknowledge" and self.may_be_doubted(order))
            or (drawn.on_max_deliveries == "acknowledge" and self.deployment.broker.deliveries[order.name] > drawn.max_deliveries)
            or (drawn.source == "topic" and closed)
            or (drawn.on_commit and any(run.committed for run in order.runs) and bool(self.faults & (CLOSING | DELAYING)))
            or (drawn.read_ahead and not order.persistent and (closed or released))
        )

    def may_run_again(self, order: Order) -> bool:
        """Return whether a setting accepts a second run of the order."""
        drawn = self.drawn
        return (
            ((drawn.in_doubt == "run" or drawn.abandoned == "retry") and self.may_be_doubted(order))
            or (drawn.history_unavailable == "run" and bool(self.faults & DELAYING))
            or max(max(run.began, run.committed_at) for run in order.runs) - order.runs[0].began > drawn.history_ttl - 1
        )


def _first_copies(messages: list) -> list:
    first = {}
    for message in messages:
        first.setdefault(message.properties()["uuid"], message)
    return list(first.values())


def nothing_is_lost(found: Findings) -> Iterator[str]:
    """Check that every order is done, parked or dead-lettered (TR-34, TR-37, TR-45). Orders in an erased history are exempt."""
    history = found.deployment.history
    put_aside = history.parked | history.forgotten | {name for name, _ in found.dead_letters}
    for order in found.orders:
        if order.name not in put_aside and not any(map(found.is_whole, order.runs)) and not found.may_be_dropped(order):
            yield f"{order.name} is neither done, nor parked, nor a dead letter"


def nothing_runs_twice_unseen(found: Findings) -> Iterator[str]:
    """Check that no order takes effect twice without permission (TR-36 to TR-39).

    An erased history cannot recognise a sender's second copy or the other member of an XOR join (TR-53).
    """
    for order in found.orders:
        several = found.copies(order) > 1 or found.drawn.source == "xor"
        unknowable = found.deployment.history.losses * several if found.is_checked(order) else found.copies(order) - 1
        if len(runs := found.effective(order)) > 1 + order.permits + unknowable and not found.may_run_again(order):
            yield f"{', '.join(runs)} took effect, and a further run was permitted {order.permits} times"


def sends_follow_their_run(found: Findings) -> Iterator[str]:
    """Check that no message arrives twice or from a failed or timed-out run, and that transactions are atomic (TR-37)."""
    drawn = found.drawn
    for run in found.application.runs:
        arrived = found.arrived[run.name]
        if not arrived:
            continue
        if run.outcome != "returned":
            yield f"messages have arrived of {run.name}, which was {run.outcome}"
        elif drawn.timeout and run.ended - run.began > drawn.timeout + 0.5 and "freeze" not in found.faults:
            yield f"messages have arrived of {run.name}, which timed out"
        elif drawn.outbox and drawn.parameter == "transaction" and not run.committed:
            yield f"messages have arrived of {run.name}, which was rolled back"
        elif drawn.transacted and not found.has_sent_all(run):
            yield f"only {len(arrived)} messages have arrived of the transaction of {run.name}"
        elif arrived.total() > len(arrived) + found.deployment.sent_again[run.name] and not found.may_send_again:
            yield f"{arrived.total() - len(arrived)} messages of {run.name} have arrived twice"


def sends_keep_their_order(found: Findings) -> Iterator[str]:
    """Check that a run's messages reach each queue in order and without gaps, and that ordered runs send in order."""
    for name, arrived in found.arrived.items():
        for queue in range(found.drawn.outputs):
            numbers = [number for one, number in arrived if one == queue]
            if numbers != list(range(len(numbers))):
                yield f"the messages of {name} arrived as {numbers}"
    for messages in found.outputs:
        names = [message.body() for message in messages]
        for first, second in _successive_orders(found):
            earlier = [place for place, name in enumerate(names) if name.startswith(f"{first.name}.")]
            later = [place for place, name in enumerate(names) if name.startswith(f"{second.name}.")]
            if earlier and later and later[0] < earlier[-1]:
                yield f"{names[later[0]]} arrived before {names[earlier[-1]]}"


def a_batch_sends_in_order(found: Findings) -> Iterator[str]:
    """Check that a call's messages are sent in batch order, even after a stop, unless some become In Doubt."""
    drawn, runs = found.drawn, {run.name: run for run in found.application.runs}
    if not drawn.ordered or drawn.outbox or found.may_send_again or found.faults & EXPIRING:
        return
    for messages in found.outputs:
        latest: dict[Run, int] = {}
        for run in (runs[message.body()] for message in messages):
            if any(found.deployment.sent_again[one.name] for one in run.call):
                continue
            place = run.call.index(run)
            if place < latest.get(run.call[0], 0):
                yield f"a message of {run.name} arrived after one of {run.call[latest[run.call[0]]].name}"
            latest[run.call[0]] = place


def sends_pass_the_middleware(found: Findings) -> Iterator[str]:
    """Check that changes by `around_send` arrive, even from an outbox or a parked copy. Session sends bypass middleware."""
    if "change" in found.drawn.middleware and found.drawn.parameter != "session":
        yield from (f"{one.body()} is unchanged" for messages in found.outputs for one in messages if STAMP not in one.properties())


def the_outbox_leaves_no_doubt(found: Findings) -> Iterator[str]:
    """Check that with an outbox only one run per order sends, that it sends everything, and that only faults repeat messages."""
    if not found.drawn.outbox or found.deployment.history.losses:
        return
    for order in found.orders:
        senders = [run for run in order.runs if found.arrived[run.name]]
        several = len(senders) > 1 and found.is_checked(order) and not found.may_run_again(order)
        if several or not all(map(found.has_sent_all, senders)):
            yield f"the runs of {order.name} sent {[len(found.arrived[run.name]) for run in senders]} messages"
    if found.faults <= HARMLESS | REFUSING and found.repeated:
        yield f"{found.repeated} messages were repeated"


def only_failures_are_dead_letters(found: Findings) -> Iterator[str]:
    """Check that only handler errors dead-letter a message as failed, and a lost connection or a stop does not (TR-45)."""
    if found.refusal_fails_transaction():
        return
    for name, reason in found.dead_letters:
        if reason == "handler_failed" and not found.application.orders[name].has_failed:
            yield f"{name} is a dead letter, and its handler never raised"


def no_doubt_without_cause(found: Findings) -> Iterator[str]:
    """Check that no order becomes In Doubt without a cause (TR-35, TR-43, TR-46)."""
    doubted = found.deployment.history.ever_parked | {name for name, reason in found.dead_letters if reason.startswith("in_doubt")}
    if doubted := sorted(name for name in doubted if not found.may_be_doubted(found.application.orders[name])):
        yield f"{doubted} came to be In Doubt"


def order_is_kept(found: Findings) -> Iterator[str]:
    """Check that orders run in sequence if the settings guarantee it (TR-62, TR-71)."""
    place = found.application.runs.index
    for first, second in _successive_orders(found):
        if place(second.runs[0]) < place(first.runs[-1]):
            yield f"{second.runs[0].name} ran before {first.runs[-1].name}"


def _successive_orders(found: Findings) -> list[tuple[Order, Order]]:
    """Return the pairs of orders whose sequence is guaranteed. One worker must receive all messages over one connection."""
    drawn = found.drawn
    serial = drawn.concurrency == drawn.micro_batch == drawn.batch == 1 and drawn.ordered
    one_link = len(found.deployment.hosts) == 1 and found.faults <= HARMLESS | {"lose_history", "stall_history"}
    if not one_link or not (serial or drawn.order_by) or len(found.application.sources) > 1:
        return []
    in_line = [one for one in found.orders if one.sent == 1 and one.runs and one.name not in found.deployment.history.ever_parked]

    def is_promised(first: Order, second: Order) -> bool:
        """Return whether `first` must run before `second`.

        A message that is read ahead cannot be released, so it may overtake a persistent message, as JMS allows.
        """
        may_pass = drawn.read_ahead and first.persistent and not second.persistent
        return not may_pass and (not drawn.order_by or first.customer == second.customer)

    return [pair for pair in combinations(in_line, 2) if is_promised(*pair)]


def the_rate_limit_holds(found: Findings) -> Iterator[str]:
    """Check that no process exceeds its rate limit, except within a batch or for a retry that waited for a free handler."""
    drawn = found.drawn
    if drawn.rate_limit is None or not found.faults <= HARMLESS | REFUSING:
        return
    rate = parse_rate(drawn.rate_limit)
    together = max(drawn.batch, drawn.micro_batch)
    for worker in dict.fromkeys(run.worker for run in found.application.runs):
        runs = [run for run in found.application.runs if run.worker is worker]
        runs = [run for run in runs if drawn.retry is None or not _is_queued_retry(run, runs)]
        for first, last in zip(runs, runs[together:], strict=False):
            if last.began - first.began < rate.seconds / rate.messages - 0.2:
                yield f"{first.name} to {last.name} began within {last.began - first.began:.2f} s"


def _is_queued_retry(run: Run, runs: list[Run]) -> bool:
    """Return whether the run is a further attempt that began when a slow call freed its handler."""
    slow = (other for other in runs if other.began < run.began - 0.2)
    return run is not run.order.runs[0] and any(0 <= run.began - other.ended < 0.2 for other in slow)


def a_halt_keeps_its_word(found: Findings) -> Iterator[str]:
    """Check that `stop` and `disable` return soon after their grace period, and that no handler starts after a stop (TR-61)."""
    for halt in (halt for host in found.deployment.hosts for halt in host.halts):
        if halt.ended - halt.began > halt.grace + 5 and not found.faults & DELAYING:
            yield f"{halt.call} with a grace of {halt.grace:g} s took {halt.ended - halt.began:.0f} s"
        late = [run.name for run in found.application.runs if run.worker is halt.worker and run.began > halt.ended + 0.1]
        if late and halt.call == "stop":
            yield f"{', '.join(late)} began after {halt.worker.name} had stopped"


def workers_end_well(found: Findings) -> Iterator[str]:
    """Check that workers report no errors, except timeouts while closing."""
    for host in found.deployment.hosts:
        errors = [
            error for report in host.reports for error in report.errors if not isinstance(error, CloseTimeout | RequestTimeoutError)
        ]
        yield from (f"a worker on {host.name} reports {error!r}" for error in errors)


def no_false_alarm(found: Findings) -> Iterator[str]:
    """Check that no event reports a lost message unless read ahead is on (RA-16, IF-39)."""
    if not found.drawn.read_ahead:
        yield from (event.text for event in found.deployment.events if event.name in ("discarded", "taken_message_gone"))


INVARIANTS = (
    workers_end_well,
    nothing_is_lost,
    nothing_runs_twice_unseen,
    sends_follow_their_run,
    sends_keep_their_order,
    a_batch_sends_in_order,
    sends_pass_the_middleware,
    the_outbox_leaves_no_doubt,
    only_failures_are_dead_letters,
    no_doubt_without_cause,
    order_is_kept,
    the_rate_limit_holds,
    a_halt_keeps_its_word,
    no_false_alarm,
)


def breaches(deployment: Deployment) -> list[str]:
    deployment.broker.check()
    found = Findings(deployment)
    return [f"{invariant.__name__}: {text}" for invariant in INVARIANTS for text in invariant(found)]
