"""Assembles a broker from the components of this package and provides the calls that the transport makes.

Every change runs as a step under one lock (see `executor.py`). Lock order: the broker's lock, then the delivery journal's.
Never take another lock, or call a sink or listener, while holding it.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Sequence
from threading import get_ident

from jmsclient.clock import Clock, Wakeup
from jmsclient.concurrency.waits import WaitSteps, as_steps
from jmsclient.errors import ConnectionLostError
from jmsclient.events import emit, logger_of
from jmsclient.message import Content, Texts
from jmsclient.transport.contract import Arrival, Outcome
from jmsclient_embedded.broker.admission import Admission, OngoingSend, Route
from jmsclient_embedded.broker.catalogue import TEMPORARY, Catalogue
from jmsclient_embedded.broker.dead_letters import Redirecting
from jmsclient_embedded.broker.deferred_actions import DeferredActions, tell_events
from jmsclient_embedded.broker.dispatcher import Dispatcher
from jmsclient_embedded.broker.executor import BrokerExecutor, StepAnswer
from jmsclient_embedded.broker.lifecycle import Closing
from jmsclient_embedded.broker.pause_control import Pausing
from jmsclient_embedded.broker.settlement import LIMIT_REASON, Settling
from jmsclient_embedded.broker.store_writer import StoreWriter
from jmsclient_embedded.broker.topics import Topics
from jmsclient_embedded.broker.transactions import Transactions
from jmsclient_embedded.pauses import Flags, PauseKind
from jmsclient_embedded.queues.consumer import BrokerConsumer, Group
from jmsclient_embedded.queues.dispatch_queue import QueueLine
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.settings import REDELIVERY_LIMIT, QueueSettings
from jmsclient_embedded.states import MessageState
from jmsclient_embedded.store.database import Store
from jmsclient_embedded.store.definitions import MARK, read
from jmsclient_embedded.store.rows import Columns

SCAN_INTERVAL = 30.0
"""Seconds between two looks for expired messages that nobody asks for (IF-33), and for blocked units of order (IF-34), unless
`scan_interval` says otherwise; 0: none."""
_FLUSHED = "a confirmation that settlements are stored"
MOST_PUTS_AHEAD = 1_000
"""Sends of the main thread that may be on their way to the broker's thread before one waits for it."""
WALL_LOOK_INTERVAL = 0.5
"""Seconds between two looks at the wall clock while un-born messages wait: it may be set forward (IF-3)."""

_logger = logger_of("embedded")


class Broker:
    """Thread-safe. `defaults` are the settings of queues made on first use (the template), `startup` the broker's own pauses
    at start; without `store` nothing outlives the process."""

    def __init__(
        self,
        name: str,
        defaults: QueueSettings,
        clock: Clock,
        store: Store | None = None,
        startup: dict[PauseKind, bool | None] | None = None,
        scan_interval: float = SCAN_INTERVAL,
    ) -> None:
        self.name = name
        self.clock = clock
        self.store = store
        todo = self._deferred = DeferredActions()
        default_limit = REDELIVERY_LIMIT if store is None else store.redelivery_limit
        dispatcher = self.dispatcher = Dispatcher(defaults, Flags(), clock, todo, default_limit)
        self.store_writer = StoreWriter(store, clock, todo, dispatcher.shown)
        self.redirecting = Redirecting(
            self.store_writer, clock, todo, line=dispatcher.line, shown=dispatcher.shown, next_sequence=dispatcher.next_sequence
        )
        self.settling = Settling(dispatcher, self.store_writer, self.redirecting, clock, todo)
        self.admission = Admission(dispatcher, self.store_writer, clock)
        self.transactions = Transactions(dispatcher, self.settling, self.store_writer, clock)
        self.pausing = Pausing(dispatcher, self.settling, todo)
        self.topics = Topics(dispatcher)
        self.closing = Closing(dispatcher, self.settling, self.admission, self.transactions)
        self.catalogue = Catalogue(
            dispatcher, self.topics, self.admission, self.pausing, self.store_writer, todo, startup or dict.fromkeys(PauseKind)
        )
        dispatcher.expired = self.redirecting.expired
        dispatcher.pre_settled = self.settling.pre_settle
        self.topics.discard = self.discard_all
        self.closing.left = self.transactions.left = self.topics.left
        self.disowned = False
        """This process is a fork of the one the broker lives in."""
        self.client_ids: set[str] = set()
        """The client identifiers of the connections that are open."""
        self._reported: set[int] = set()
        self._left: deque[tuple[QueueLine, Sequence[Content]]] = deque()
        """Put while another thread had the lock, which carries it out."""
        self._scan_interval = scan_interval or math.inf
        self._next_scan = clock.monotonic() + self._scan_interval
        self.executor = BrokerExecutor(
            clock,
            name or "default",
            after=self._after,
            serve=self._serve,
            ended=self.store_writer.end,
            gathered=self.settling.gathered,
            left=self._left,
            carry_out=self._carry_out,
        )
        if store is not None:
            self._load(store)
        self.executor.start()
        self.store_writer.start(self.executor, name or "default")

    # -- calls -----------------------------------------------------------------------------------------------------

    def check_alive(self) -> None:
        """Raises ConnectionLostError in a fork."""
        if self.disowned:
            raise ConnectionLostError(
                "this broker belongs to the process that this one was forked from; connect again in this process"
            )

    def put(self, line: QueueLine, contents: Sequence[Content]) -> bool:
        """Put messages that are not stored on a `plain` queue: the short way; False where it is plain no more.

        Nothing can go wrong, so nobody waits: from the main thread they are on their way when it returns, before all that is handed
        over later; if another thread has the lock, that one carries it out (executor.py). Hot path: no closure, and a look at
        what is left to be done only where somebody wants messages.
        """
        executor = self.executor
        if not executor.by_caller():
            if executor.backlog < MOST_PUTS_AHEAD:
                executor.tell(lambda: self._put_promised(line, contents))
            else:
                executor.ask(lambda: self._put_promised(line, contents))
            return True
        if not executor.lock.acquire(blocking=len(self._left) >= MOST_PUTS_AHEAD):
            return self._leave(line, contents)
        rest = None
        try:
            plain = line.plain
            late = bool(self.settling.gathered or self._left)
            if late:
                self._carry_out()
            if (plain and self._put(line, contents)) or late:
                rest = self._after()
        finally:
            executor.lock.release()
        if rest is not None:
            rest()
        if self._left:
            executor.carry_out_left()
        return plain

    def _leave(self, line: QueueLine, contents: Sequence[Content]) -> bool:
        """`put` by whoever has the lock."""
        leave, left = self._left.append, (line, contents)
        if not line.plain:
            return False
        leave(left)  # no call since the look, so no other thread came between: a pause that returned lets nothing in
        self.executor.carry_out_left()
        return True

    def send(
        self,
        route: Callable[[], Route],
        contents: Sequence[Content],
        columns: Sequence[Columns | None] | None,
        group: Group,
        *,
        room_deadline: float | None,
        confirm_timeout: float | None,
    ) -> WaitSteps[OngoingSend]:
        """Put messages on a destination, with `columns` (None for one that is not stored) on disk when it returns.

        Waits for room until `room_deadline` (monotonic), then for the disk, `confirm_timeout` seconds. What it returns says how
        many entered, and why those are not stored, if they are not. Raises DestinationPausedError, ResourceAllocationError,
        and RequestTimeoutError: unknown whether they are stored.
        """
        answer: StepAnswer[None] = StepAnswer(self.clock, self._deferred.add_wakeup)
        left = self.clock.remaining(room_deadline)
        may_wait = left is None or left > 0
        started: list[OngoingSend] = []

        def begin() -> OngoingSend:
            sending = OngoingSend(self.admission, route(), contents, columns, group, answer)
            started.append(sending)
            self.admission.begin(sending, may_wait=may_wait)
            return sending

        def give_up() -> None:
            for sending in started:
                sending.give_up()

        try:
            sending = yield from self.executor.ask_in_steps(begin)
            if sending.room is not None and not (yield from as_steps(sending.room.wait_until, room_deadline)):
                yield from self.executor.ask_in_steps(give_up)
            if not answer.done:
                yield from answer.wait_in_steps(self.clock.deadline(confirm_timeout), "a confirmation")
        except BaseException:
            self.executor.tell(give_up)  # an exception of a signal handler: what did not enter yet never does
            raise
        return sending

    def request(self, consumer: BrokerConsumer, count: int) -> None:
        """Hand more demand over; returns at once. Hot path, as `put`."""
        executor = self.executor
        if not executor.by_caller():
            executor.tell(lambda: self.dispatcher.request(consumer, count))
            return
        with executor.lock:
            if self.settling.gathered or self._left:
                self._carry_out()
            self.dispatcher.request(consumer, count)
            rest = self._after()
        if rest is not None:
            rest()
        if self._left:
            executor.carry_out_left()

    def settle(self, consumer: BrokerConsumer, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Hand a settlement over; returns at once."""
        self.executor.tell(lambda: self.settling.settle(consumer, arrivals, outcome))

    def refuse(self, consumer: BrokerConsumer, arrivals: Sequence[Arrival]) -> int:
        """Take these back, and all that was asked for and is not delivered; how much of that there was."""
        return self.executor.ask(lambda: self.settling.refuse(consumer, arrivals))

    def flush(self, deadline: float | None) -> None:
        """Return when everything handed over so far is stored. Raises StoreError, RequestTimeoutError."""
        self.ask_later(self.store_writer.join).wait(deadline, _FLUSHED)

    def flush_in_steps(self, deadline: float | None) -> WaitSteps[None]:
        """As `flush`, for a call under `@waits`."""
        return self.ask_later(self.store_writer.join).wait_in_steps(deadline, _FLUSHED)

    def ask_later(self, step: Callable[[StepAnswer[None]], None]) -> StepAnswer[None]:
        """Have a step done that answers when it likes; returns what to wait for."""
        answer: StepAnswer[None] = StepAnswer(self.clock, self._deferred.add_wakeup)

        def begun() -> None:
            try:
                step(answer)
            except Exception as error:  # raised again in the waiter, which would wait for ever otherwise
                answer.fail(error)
                raise

        self.executor.tell(begun)
        return answer

    def close(self, deadline: float | None) -> None:
        """Write what waits, close the store, end the thread. What cannot be written in time is written later, or comes back."""
        self.executor.end()
        if not self.executor.join(self.clock.remaining(deadline)):
            emit("embedded", "close_slow", f"broker {self.name!r} is still closing its store", level=logging.WARNING)

    @property
    def ended(self) -> bool:
        """Whether its thread has ended and its store is closed."""
        return self.executor.ended

    def disown(self) -> None:
        """In the child of a fork: the broker stays the parent's; nothing here may wait for its thread or touch its file."""
        self.disowned = True
        if self.store is not None:
            self.store.disown()

    # -- steps -----------------------------------------------------------------------------------------------------

    def _put(self, line: QueueLine, contents: Sequence[Content]) -> bool:
        """Put messages on a line. Returns whether that leaves something to be done outside the lock, or may."""
        dispatcher, queue = self.dispatcher, line.queue
        if type(contents) is Texts and queue.put_texts(contents, dispatcher.reserve):
            entered = len(contents)
        else:
            entered = queue.put(contents, dispatcher.sequence.__next__)
        if entered == len(contents):
            if not line.wanting:
                return False
            dispatcher.grant(line)
            return True
        queue.add([QueueEntry(dispatcher.next_sequence(), content) for content in contents[entered:]], self.clock.wall())
        dispatcher.shown(line)
        return True

    def _put_promised(self, line: QueueLine, contents: Sequence[Content]) -> None:
        """What was confirmed when the queue was there comes into the next one of its name, if it was removed meanwhile."""
        name = line.queue.name
        if not line.plain and self.dispatcher.lines.get(name) is not line:
            if name.startswith(TEMPORARY):
                return
            line = self.dispatcher.line(name)
        self._put(line, contents)

    def _carry_out(self) -> None:
        """Carry out what was handed over without a step, at the beginning of the next one. What was put on one queue in a row
        enters it together."""
        if self.settling.gathered:
            self.settling.accept_gathered()
        left = self._left
        while left:
            line, contents = left.popleft()
            if type(contents) is not Texts:
                contents = list(contents)
                while left and left[0][0] is line and type(left[0][1]) is not Texts:
                    contents += left.popleft()[1]
            try:
                self._put_promised(line, contents)
            except Exception:  # whoever has the lock has nothing to do with it
                _logger.exception("messages could not be put on queue %r", line.queue.name)

    def discard(self, line: QueueLine, entries: list[QueueEntry], why: str = "deleted by management") -> None:
        """T17: these were taken away by management. They are named, unless nobody can miss them: a subscription that is not
        durable, or a temporary destination, ends with whoever reads it."""
        line.queue.stats.deleted += len(entries)
        self.store_writer.delete(entries)
        if entries and line.stored:
            self._deferred.tell_of(entries, "messages_deleted", f"of {line.destination.address} {why}", queue=line.queue.name)

    def discard_all(self, line: QueueLine) -> None:
        """A line's destination is deleted, and with it every message that nobody holds."""
        entries = [entry for entry in line.queue.unheld() if entry.state is not MessageState.SEND]
        line.queue.take_away(entries)
        self.discard(line, entries, "deleted with their queue or subscription")

    def _load(self, store: Store) -> None:
        self.catalogue.load(read(store.definitions()))
        last = 0
        exceeded: dict[QueueLine, list[QueueEntry]] = {}
        for row in store.load():
            last = row.sequence
            if MARK in row.queue and row.queue not in self.dispatcher.lines:  # its subscription ended while it was written
                self.store_writer.delete([QueueEntry(row.sequence, row.content, stored=True)])
                continue
            line = self.dispatcher.line(row.queue)
            entry = QueueEntry(row.sequence, row.content, count=row.count, stored=True)
            if row.interrupted and 0 <= self.dispatcher.redelivery_limit(line) < row.count:
                exceeded.setdefault(line, []).append(entry)
                continue
            line.queue.add([entry], self.clock.wall())
            self.dispatcher.shown(line)
        self.dispatcher.restart_sequence(last + 1)
        for line, entries in exceeded.items():
            line.queue.pass_through(entries)
            self.redirecting.dead_letter(line, entries, f"{LIMIT_REASON}: the process ended before it was settled", {})

    def _fall_due(self) -> None:
        now, wall = self.clock.monotonic(), self.clock.wall()
        scan = now >= self._next_scan
        if scan:
            self._next_scan = now + self._scan_interval
        for line in tuple(self.dispatcher.timed):
            queue = line.queue
            if scan:
                self._scan(line, wall)
            if queue.show_due(now, wall):
                self.dispatcher.grant(line)
            if not queue.expiring and not queue.has_delayed and queue.settings.unit_of_order is None:
                self.dispatcher.timed.discard(line)

    def _scan(self, line: QueueLine, wall: float) -> None:
        queue = line.queue
        if expired := queue.expire(wall):
            self.redirecting.expired(line, expired)
            self.dispatcher.grant(line)
        if queue.settings.unit_of_order is None or not line.wanting or line.consumption_paused:
            return
        for unit, head, behind in queue.units.heads():
            if behind and head.state is MessageState.VISIBLE and head.sequence not in self._reported:
                self._reported.add(head.sequence)
                text = (
                    f"unit of order {unit!r} of {line.destination.address} is blocked: "
                    f"no consumer's selector matches its first message, and {behind} more are waiting"
                )
                self._deferred.tell(
                    "unit_blocked", text, level=logging.WARNING, queue=queue.name, unit=unit, message_id=head.content.message_id
                )
        self._reported &= {head.sequence for one in self.dispatcher.timed for _, head, _ in one.queue.units.heads()}

    def _wait(self) -> float | None:
        now, wall = self.clock.monotonic(), self.clock.wall()
        waits: list[float] = []
        for line in self.dispatcher.timed:
            monotonic_due, wall_due = line.queue.next_due()
            if monotonic_due is not None:
                waits.append(monotonic_due - now)
            if wall_due is not None:
                waits.append(min(wall_due - wall, WALL_LOOK_INTERVAL))
        if self.dispatcher.timed:
            waits.append(self._next_scan - now)
        return max(0.0, min(waits)) if waits else None

    # -- outside the lock ------------------------------------------------------------------------------------------

    def _after(self) -> Callable[[], None] | None:
        if self.admission.freed_quotas:
            self.admission.serve()
        if self._deferred.write and self.store_writer.over:
            self.store_writer.give_up()
        others, pushes = self._deferred.take()
        return (lambda: self._act(others, pushes)) if others is not None or pushes else None

    def _act(self, others: DeferredActions | None, pushes: list[tuple[BrokerConsumer, list[Arrival]]]) -> None:
        """Wake, tell and push. A loop, not a recursion: what a push sets free is pushed by the same thread. Whoever was answered
        hears of it when what there is to push now is pushed: to ring may let go of the interpreter."""
        first = len(pushes)
        wakeups: list[Wakeup] = []
        try:
            while True:
                if others is not None:
                    wakeups += others.wakeups
                    self._do(others)
                if first <= 0 and wakeups:
                    _wake_all(wakeups)
                first -= 1
                if not pushes:
                    return
                others, more = self._push(*pushes.pop(0))
                pushes += more  # behind the others: one busy receiver does not keep them waiting
        finally:
            _wake_all(wakeups)

    def _push(
        self, consumer: BrokerConsumer, batch: list[Arrival]
    ) -> tuple[DeferredActions | None, list[tuple[BrokerConsumer, list[Arrival]]]]:
        """Returns what that left to be done."""
        consumer.pumper = get_ident()
        try:
            consumer.sink.delivered(batch)
        except Exception:  # a sink never raises; if it does, the broker must go on
            _logger.exception("a receiver of queue %r failed to accept a batch", consumer.line.queue.name)
        with self.executor.lock:
            if self._left:
                self._carry_out()
            if self.dispatcher.pushed(consumer) and (consumer.closing or consumer.idle):
                self.closing.idle(consumer)
            if self.admission.freed_quotas:
                self.admission.serve()
            return self._deferred.take()

    def _do(self, todo: DeferredActions) -> None:
        if todo.wake:
            self.executor.wakeup.wake()
        if todo.write:
            self.store_writer.wake()
        if todo.events:
            tell_events(todo.events)
        for consumer in todo.recalls:
            consumer.sink.recall()
        for consumer, error in todo.closures:
            self._close(consumer, error)

    def _close(self, consumer: BrokerConsumer, error: Exception) -> None:
        """The broker closes a receiver: nothing is pushed to it any more when its sink hears of it."""

        def close() -> None:
            if not consumer.closing:  # it may have asked for more meanwhile, and have been refused that too
                self.closing.close_consumer(consumer, lambda: self._tell_closed(consumer, error))

        self.executor.perform(close)

    def _tell_closed(self, consumer: BrokerConsumer, error: Exception) -> None:
        self.executor.call(lambda: consumer.sink.closed(error))

    def _serve(self) -> float | None:
        if self.dispatcher.timed:
            self.executor.perform(self._fall_due)
        return self.executor.perform(self._wait)


def _wake_all(wakeups: list[Wakeup]) -> None:
    for wakeup in wakeups:
        wakeup.wake()
    wakeups.clear()
