"""The consumer reader for an event loop. `poll` never blocks, and each operation that waits returns steps for the loop to run.

Messages come from the same `ConsumerFeed` as on a thread. However, several `async for` loops may run at once, each with its own
current message. Rules IF-11, IF-39, IF-42.
"""

from __future__ import annotations

from asyncio import Task
from collections.abc import Awaitable, Callable
from typing import Any

from jmsclient.aio.message import Message
from jmsclient.concurrency.waits import WaitSteps, as_steps
from jmsclient.jms.receiving.consumer_feed import ConsumerFeed
from jmsclient.jms.receiving.consumer_reader import ConsumerReader
from jmsclient.jms.receiving.loop_exit import LoopStart
from jmsclient.transport.contract import ACCEPT, RETRY, Arrival


class LoopSlot:
    """Holds the message that one task's `async for` is processing in AUTO or DUPS_OK mode."""

    arrival: Arrival | None = None
    looping = False
    """Whether the task is inside its `async for` loop."""
    interrupted = False
    """Whether an exception or a cancellation interrupted the body of the `async for` loop."""
    start: LoopStart | None = None
    """The start of the task's latest loop. The iterator of an earlier loop may be dropped late."""
    handled: BaseException | None = None
    """The exception that the task was handling at the loop's latest step."""


class PolledReader(ConsumerReader):
    """Receives messages for the tasks of one event loop, on that loop's thread.

    `acknowledge` implements `message.acknowledge()`.
    """

    def __init__(self, feed: ConsumerFeed, acknowledge: Callable[[Message], Awaitable[None]]) -> None:
        self.feed = feed
        self.slots: dict[Task[Any], LoopSlot] = {}
        """The slot of each task that receives from this consumer."""
        self.has_waiters = False
        """Whether a task is waiting for a message."""
        self.acknowledge_in_loop: Callable[[Any], Any] | None = None
        """The function behind `message.acknowledge()` for a message in a slot."""
        self._session = feed.session
        self._context = feed.session.context
        self._uses_slots = not (feed.manual_acknowledge or feed.transacted)
        feed.build_message = Message.received
        if feed.manual_acknowledge:
            feed.acknowledge = acknowledge

    # -- delivering -------------------------------------------------------------------------------------------------

    def poll(self, slot: LoopSlot | None = None, check: Callable[[Message], object] | None = None) -> Message | None:
        """Return the first buffered message, or None if the buffer is empty or that message has expired.

        The result is also None if the broker must first be notified of the delivery (`DeliveryRecorder.announce`).

        In AUTO and DUPS_OK modes, the message stays unacknowledged in `slot`, if a slot is given. `check` is called with the
        message before the delivery. If it raises, the message stays in the buffer.
        """
        feed = self.feed
        if feed.pending is not None:
            feed.restore_pending()
        if not self.ready or feed.recorder.unannounced() is not None:
            return None
        arrival = feed.pop()
        if arrival is None:
            return None
        message: Any
        if slot is not None and self._uses_slots:
            self.settle_slot(slot)  # The slot still holds a message only if its task requested two messages at once.
            message = feed.build_message(arrival.content, arrival.delivery_count, self.acknowledge_in_loop, arrival)
            feed.buffer.delivered += 1
            slot.arrival = arrival
            feed.pending = None
        else:
            if check is not None:
                self._check(feed.build_message(arrival.content, arrival.delivery_count, feed.acknowledge, arrival), check)
            message = feed.deliver(arrival)
        # `build_message` returns an `aio.Message`; a cast would cost a call per message.
        return message  # type: ignore[no-any-return]

    def settle_and_poll(self, slot: LoopSlot) -> Message | None:
        """Acknowledge the slot's message and return the next one, in the common case of AUTO mode.

        Return None if the caller must use `settle_slot` and `poll` instead. On the embedded broker, this fast path raises the rate
        of `async for` from 0.65 to 0.8 times the rate of a synchronous `for`.
        """
        feed = self.feed
        previous = slot.arrival
        if previous is None or slot.interrupted or feed.batcher is not None or feed.pending is not None or feed.closing:
            return None
        if not previous.settled:
            previous.receiver.accept(previous)
        slot.arrival = None
        if previous.receiver.hand_over_waits or not self._context.started or (arrival := feed.pop()) is None:
            return None
        acknowledge = self.acknowledge_in_loop
        message: Message = feed.build_message(arrival.content, arrival.delivery_count, acknowledge, arrival)  # type: ignore[assignment]
        feed.buffer.delivered += 1
        slot.arrival = arrival
        feed.pending = None
        return message

    def _check(self, message: Any, check: Callable[[Message], object]) -> None:
        try:
            check(message)
        except BaseException:
            self.feed.restore_pending()
            raise

    # -- the current messages of `async for` loops ------------------------------------------------------------------

    def settle_slot(self, slot: LoopSlot, *, failed: bool = False) -> None:
        """Acknowledge the slot's message, or have it redelivered if its `async for` loop failed or was cancelled (IF-39)."""
        feed = self.feed
        arrival, slot.arrival = slot.arrival, None
        failed, slot.interrupted = failed or slot.interrupted, False
        if arrival is None:
            return
        if arrival.settled:
            if failed:
                feed.intake.losses.add("failed", arrival)
                feed.intake.losses.flush()
        elif not (failed or feed.closing):
            feed.accept(arrival)
        elif not self._session.guard.closed:
            feed.intake.settle((arrival,), RETRY if failed else ACCEPT)
            self._session.background.post(self._session.close_lingering)

    def leave_to_session(self, slot: LoopSlot) -> None:
        """Add the slot's message to the session's unacknowledged messages.

        This keeps the receiver of a closing consumer open until the `async for` loop has settled the message (IF-27).
        """
        if slot.arrival is not None and slot.arrival not in self._session.unacknowledged.arrivals:
            self._session.unacknowledged.append(slot.arrival)

    def prepare_close(self) -> None:
        """Do nothing, because `ReceivingTasks.close` decides on the loop's thread."""

    def accept_current(self) -> None:
        """Do nothing, because `ReceivingTasks.close` has already settled the current messages or passed them to the session."""

    def retry_current(self) -> None:
        for slot in tuple(self.slots.values()):
            self.settle_slot(slot, failed=True)

    def recover_current(self, delay: float) -> list[Arrival]:
        arrivals: list[Arrival] = []
        for slot in tuple(self.slots.values()):
            arrival, slot.arrival, slot.interrupted = slot.arrival, None, False
            arrivals += self.feed.recover(arrival, delay)
        return arrivals

    # -- demand -----------------------------------------------------------------------------------------------------

    @property
    def waiting(self) -> bool:
        return self.has_waiters

    @property
    def blocks_close(self) -> bool:
        return False

    @property
    def ready(self) -> bool:
        """Whether a message is buffered and may be delivered now."""
        return bool(self.feed.queue) and self._context.started and not self.feed.closing

    @property
    def awaiting_delivery(self) -> bool:
        """Whether the consumer is only waiting for requested messages to arrive, so that there is no reason to wake a task."""
        feed = self.feed
        return feed.buffer.granted > 0 and not (feed.queue or feed.closing or feed.demand.quiesced or feed.intake.ended)

    def can_expect_messages(self) -> bool:
        """Return whether more messages can arrive. Raises as `ConsumerFeed.can_expect_messages` does."""
        return not self.feed.closing and self.feed.can_expect_messages()

    def request(self) -> None:
        """Request messages, because a task is about to wait."""
        if self._context.started:
            self.feed.demand.request()
        self.feed.flush_acknowledgements()

    def drain(self) -> WaitSteps[bool]:
        """Drain the receiver, which cancels the demand (IF-18). Return whether the buffer is still empty afterwards."""
        yield from as_steps(self.feed.demand.drain)
        return not self.feed.queue

    def withdraw(self, *, release: bool) -> WaitSteps[None]:
        """Cancel the demand because no task is waiting.

        With `release`, also release the kept messages, unless a task has started to wait during the drain.
        """
        self.feed.recorder.retract()
        try:
            yield from as_steps(self.feed.demand.drain)
        finally:
            if release and not self.has_waiters:
                self.feed.intake.release_buffered()
