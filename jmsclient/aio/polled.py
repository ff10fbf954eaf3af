"""The synchronous consumer as an event loop uses it: `poll` never waits, and what does wait is a call of its own, in steps.

Messages leave the buffer by `HandOver._pop` and are accepted by `HandOver._accepted`, as on a thread. What is new is that several
loops may iterate at once, each with its own message in hand. This module must not know tasks. Rules IF-11, IF-39, IF-42.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from jmsclient.aio.message import Message
from jmsclient.concurrency.waits import WaitSteps, later
from jmsclient.errors import ConnectionLostError
from jmsclient.jms.consumer import MessageConsumer
from jmsclient.jms.receiving.traced_consumer import TracedConsumer
from jmsclient.transport.contract import ACCEPT, RETRY, Arrival

if TYPE_CHECKING:
    from jmsclient.jms.session import Session


class InHand:
    """AUTO and DUPS_OK: the message that the `async for` of one task works on."""

    arrival: Arrival | None = None
    looping = False
    """The task is inside its loop."""
    interrupted = False
    """A cancellation has left the body of the loop."""


class PolledConsumer(MessageConsumer):
    """See the module. For the loop's thread."""

    _session: Session

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.hands: dict[Any, InHand] = {}
        """What each task that receives here has in hand."""
        self.awaited = False
        """A task waits for a message."""
        self._received = Message.received
        self._keeps_in_hand = not (self._client or self._transacted)
        self._announced: Arrival | None = None
        self._unheard: ConnectionLostError | None = None  # why the provider has not heard of that one

    def acknowledge_by(self, acknowledge: Callable[[Any], Awaitable[None]]) -> None:
        """Say what `message.acknowledge()` awaits, in the modes in which it does something."""
        if self._client:
            self._acknowledge = acknowledge

    def check_open(self) -> None:
        """Raise IllegalStateError on a closed consumer."""
        if self.closed or self._closing:
            raise self._closed_error()

    # -- handing over -----------------------------------------------------------------------------------------------

    def poll(self, hand: InHand | None = None, check: Callable[[Message], object] | None = None) -> Message | None:
        """The message at the head; None where there is none, it had expired, or it has to be announced first.

        With a `hand`, AUTO and DUPS_OK leave it there unacknowledged. Where `check` raises, the message stays at the head."""
        if self._pending is not None:
            self._put_back_pending()
        if not self.ready or self.unannounced() is not None:
            return None
        arrival = self._pop()
        if arrival is None:
            return None
        message: Any
        if hand is not None and self._keeps_in_hand:
            self.put_down(hand)  # empty, unless its task has asked for two at once
            message = self._received(arrival.content, arrival.delivery_count, None, arrival)
            self._buffer.delivered += 1
            hand.arrival = arrival
            self._pending = None
        else:
            if check is not None:
                self._check(self._message(arrival), check)
            message = self._accepted(arrival)
        return message  # type: ignore[no-any-return]  # `_received` makes ours; a cast would be a call a message

    def exchange(self, hand: InHand) -> Message | None:
        """Hot path: `put_down` and `poll` in one call, where a loop in AUTO goes on and nothing is special; None: take the long
        way. This brings `async for` on the embedded broker from 0.65 of the rate of `for` to 0.8."""
        done = hand.arrival
        if done is None or hand.interrupted or self._gathered is not None or self._pending is not None or self._closing:
            return None
        if not done.settled:
            done.receiver.accept(done)
        hand.arrival = None
        if done.receiver.hand_over_waits or not self._context.started or (arrival := self._pop()) is None:
            return None
        message: Message = self._received(arrival.content, arrival.delivery_count, None, arrival)  # type: ignore[assignment]
        self._buffer.delivered += 1
        hand.arrival = arrival
        self._pending = None
        return message

    def _check(self, message: Any, check: Callable[[Message], object]) -> None:
        try:
            check(message)
        except BaseException:
            self._put_back_pending()
            raise

    def unannounced(self) -> Arrival | None:
        """The message at the head, if another process has to hear of it before the application sees it (IF-11)."""
        head = self._queue[0] if self._queue else None
        if head is None or not head.receiver.hand_over_waits or head is self._announced:
            return None
        return head if head.persistent and not head.settled and self.intake.records_hand_over else None

    def announce(self, arrival: Arrival) -> WaitSteps[None]:
        """Tell the provider that the application is about to see this message, which stays in the buffer."""
        self._retract()
        self._unheard = None
        try:
            yield from later(arrival.receiver.handing_over, (arrival,))
        except ConnectionLostError as error:
            self._unheard = error
        else:
            arrival.handed_over = True
        self._announced = arrival

    def _retract(self) -> None:
        """Nobody has taken the message that was announced, so it must not count as delivered."""
        arrival, self._announced = self._announced, None
        if arrival is not None:
            arrival.handed_over = False

    def _recorded(self, arrival: Arrival) -> bool:
        if arrival is not self._announced:
            return super()._recorded(arrival)
        self._announced = None
        if self._unheard is not None and not self.intake.drop_lost():
            raise self._unheard
        return self._unheard is None

    # -- what loops have in hand ------------------------------------------------------------------------------------

    def put_down(self, hand: InHand, *, failed: bool = False) -> None:
        """A loop is done with its message: accept it, or have it come again, counted (IF-39)."""
        arrival, hand.arrival = hand.arrival, None
        failed, hand.interrupted = failed or hand.interrupted, False
        if arrival is None:
            return
        if arrival.settled:
            if failed:
                self.intake.note_gone("failed", arrival)
                self.intake.name_gone()
        elif not (failed or self._closing):
            self._accept(arrival)
        elif not self._session.closed:
            self.intake.settle((arrival,), RETRY if failed else ACCEPT)
            self._session.background.note(self._session.settle_lingering)

    def leave_to_session(self, hand: InHand) -> None:
        """The consumer closes under a loop that still works: the receiver stays until that message is put down (IF-27)."""
        if hand.arrival is not None and hand.arrival not in self._session.unacknowledged.arrivals:
            self._session.unacknowledged.append(hand.arrival)

    def retry_in_hand(self) -> None:
        for hand in tuple(self.hands.values()):
            self.put_down(hand, failed=True)

    def recovered(self, delay: float) -> list[Arrival]:
        again: list[Arrival] = []
        for hand in tuple(self.hands.values()):
            arrival, hand.arrival, hand.interrupted = hand.arrival, None, False
            again += self._recovered(arrival, delay)
        return again

    # -- demand -----------------------------------------------------------------------------------------------------

    @property
    def waiting(self) -> bool:
        return self.awaited and self._session.started

    @property
    def ready(self) -> bool:
        """Whether there is a message to poll for."""
        return bool(self._queue) and self._context.started and not self._closing

    @property
    def expecting(self) -> bool:
        """Whether messages are asked for and nothing has happened since, so that a task that waits need not look."""
        return self._buffer.granted > 0 and not (self._queue or self._closing or self._quiesced or self.intake.ended)

    def wait_time(self, timeout: float | None) -> float | None:
        """Seconds that a receive with this `timeout` waits (IF-18)."""
        return self._at_least(timeout)

    def more_may_come(self) -> bool:
        """Whether it is worth waiting. Raises why nothing will come, unless the application itself has seen to that."""
        return not self._closing and self._more_may_come()

    def ask(self) -> None:
        """A task is about to wait: ask the provider for messages."""
        if self._context.started:
            self._ask()
        self.flush_gathered()

    def drain(self) -> WaitSteps[bool]:
        """Take all demand back (IF-18); whether the provider had no message."""
        yield from later(self._end_demand)
        return not self._queue

    def withdraw(self, *, release: bool) -> WaitSteps[None]:
        """Nobody waits any more: take demand back, and with `release` what is kept, unless a task waits again by then."""
        self._retract()
        try:
            yield from later(self._end_demand)
        finally:
            if release and not self.awaited:
                self.intake.release_buffered()


class TracedPolledConsumer(PolledConsumer, TracedConsumer):
    """The polled consumer that a session makes while tracing is started (TR-74)."""
