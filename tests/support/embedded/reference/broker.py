"""A reference model of the embedded broker, built on plain lists and independent of the broker's implementation.

This module adds transactions, closing, pauses, time, management and restarts to delivery.py. It follows docs/reference/in-flight.md
(T5 to T17, "Pauses") and the rules IF-5 to IF-15, IF-28 and IF-31 to IF-35.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from jmsclient_embedded.broker.settlement import LIMIT_REASON
from tests.support.embedded.reference.delivery import DEFINED_QUEUES, DeliveryModel, settings_of
from tests.support.embedded.reference.queue import UNHELD, ModelMessage, ModelQueue, ModelReceiver, ModelSession
from tests.support.embedded.reference.quota import ModelQuota, ModelSend, TopicModel

__all__ = ["DEFINED_QUEUES", "BrokerModel", "ModelQuota", "TopicModel", "ModelSend", "settings_of"]


class BrokerModel(DeliveryModel):
    """The complete reference model of the broker."""

    # -- transactions, receivers and sessions ----------------------------------------------------------------------------

    def commit(self, session: ModelSession) -> bool:
        """Commit in send order (T5, T12). Return False if the transaction had to be rolled back instead."""
        if session.broken:
            self.rollback(session, 0.0, planned=False)
            return False
        for _, messages in session.sent:
            for message in messages:
                message.sequence = next(self.sequence)
        for queue, messages in session.sent:
            self._unhide(queue, messages)
            queue.enter(messages, self.clock.wall())
        accepted = self._by_place(session.accepted)
        for queue, messages in accepted.items():
            queue.leave(messages, "messages_acknowledged")
        touched = [*(queue for queue, _ in session.sent), *accepted]
        session.sent, session.accepted = [], []
        for queue in dict.fromkeys(touched):
            self.grant(queue)
        return True

    def rollback(self, session: ModelSession, delay: float, *, planned: bool = True) -> None:
        """Roll back, requeueing all accepted messages before any is dispatched again (T6, T14)."""
        for queue, messages in session.sent:
            self._unhide(queue, messages)
        accepted = self._by_place(session.accepted)
        session.sent, session.accepted, session.broken = [], [], False
        for queue, messages in accepted.items():
            self.requeue(queue, messages, counted=True, delay=delay, planned=planned)
        for queue in accepted:
            self.grant(queue)

    def _by_place(self, messages: Sequence[ModelMessage]) -> dict[ModelQueue, list[ModelMessage]]:
        groups: dict[ModelQueue, list[ModelMessage]] = {}
        for message in messages:
            assert message.owner is not None
            groups.setdefault(message.owner.queue, []).append(message)
        return groups

    def open(self, receiver: ModelReceiver) -> None:
        queue = receiver.queue
        queue.receivers.append(receiver)
        receiver.session.receivers.append(receiver)
        queue.add_to("consumers_total", 1)
        queue.counters["consumers_high"] = max(queue.counters.get("consumers_high", 0), len(queue.receivers))

    def close(self, receiver: ModelReceiver) -> None:
        """Close a receiver. Its messages pass to its session (IF-9), and a non-durable subscription ends."""
        if receiver.open:
            receiver.open = False
            receiver.demand = 0
            receiver.queue.receivers.remove(receiver)
            if receiver.queue.name not in self.queues and not receiver.queue.stored and not receiver.queue.receivers:
                self.end_subscription(receiver.queue)

    def end_subscription(self, queue: ModelQueue) -> None:
        """Remove a subscription and delete its unheld messages. Held messages are deleted when they are settled."""
        for topic in self.topics.values():
            if queue in topic.subscriptions:
                topic.subscriptions.remove(queue)
        queue.leave(queue.in_state(*UNHELD), "messages_deleted")
        queue.deleted = True

    def close_session(self, session: ModelSession, how: str = "closed") -> None:
        """Roll back and requeue the session's messages without delay, counting only those handed over (IF-9, IF-14)."""
        for quota in set(self.quotas.values()):
            for waiter in [waiter for waiter in quota.waiters if waiter.session is session]:
                waiter.ended = how
                quota.waiters.remove(waiter)
        for receiver in session.receivers:
            self.close(receiver)
        for queue, messages in session.sent:
            self._unhide(queue, messages)
        session.sent, session.accepted, session.broken = [], [], False
        touched = []
        for receiver in session.receivers:
            held = [entry for entry in receiver.queue.in_state("receive") if entry.owner is receiver]
            held.sort(key=lambda message: receiver.arrived().index(message.arrival))  # type: ignore[arg-type]
            seen, unseen = (
                [message for message in held if message.handed_over],
                [message for message in held if not message.handed_over],
            )
            self.requeue(receiver.queue, seen, counted=True, delay=0.0, planned=False)
            self.requeue(receiver.queue, unseen, counted=False, delay=0.0, planned=False)
            touched.append(receiver.queue)
        for queue in dict.fromkeys(touched):
            self.grant(queue)

    # -- pauses and time ----------------------------------------------------------------------------------------------------

    def pause(self, flags: set[str], queues: Sequence[ModelQueue], kind: str, *, paused: bool) -> bool:
        """Set or clear a pause that applies to `queues`, and return whether it changed."""
        if (kind in flags) is paused:
            return False
        before = {queue: queue.paused("consumption") for queue in queues}
        (flags.add if paused else flags.remove)(kind)
        for queue in queues:
            if not queue.paused("insertion"):
                for message in sorted(queue.in_state("paused"), key=lambda message: message.sequence):
                    queue.make_visible(message)
            if queue.paused("consumption") and not before[queue]:
                self._recall(queue)
            self.grant(queue)
        return True

    def _recall(self, queue: ModelQueue) -> None:
        """Requeue the messages that were not handed over and restore the receivers' demand (T13, IF-20)."""
        for receiver in queue.receivers:
            unseen = [
                message
                for message in queue.in_state("receive")
                if message.owner is receiver and not message.handed_over and message not in receiver.session.accepted
            ]
            receiver.demand += len(unseen)
            self.requeue(queue, unseen, counted=False, delay=0.0, planned=False)

    def scan(self) -> None:
        """Expire every unheld message whose expiration has passed (T16)."""
        wall = self.clock.wall()
        for queue in self.all_queues():
            expired_messages = [
                message for message in queue.in_state(*UNHELD) if message.expires_at is not None and message.expires_at <= wall
            ]
            if expired_messages:
                self.expire(queue, sorted(expired_messages, key=lambda message: message.sequence))
                self.grant(queue)

    def release_due(self) -> None:
        """Make the delayed messages that are due visible, earliest first (T8)."""
        now, wall = self.clock.monotonic(), self.clock.wall()
        for queue in self.all_queues():
            delayed = queue.in_state("delayed")
            redelivered = [
                (message.due, message.sequence, message) for message in delayed if message.due is not None and message.due <= now
            ]
            scheduled = [
                (message.delivery_time, message.sequence, message)
                for message in delayed
                if message.due is None and (message.delivery_time or 0.0) <= wall
            ]
            for *_, message in (*sorted(redelivered, key=lambda item: item[:2]), *sorted(scheduled, key=lambda item: item[:2])):
                queue.make_visible(message)
            if redelivered or scheduled:
                self.grant(queue)

    def time_out(self) -> list[ModelSend]:
        """Fail and return the blocked sends whose deadline has passed (T3)."""
        now = self.clock.monotonic()
        expired = [
            waiter
            for quota in set(self.quotas.values())
            for waiter in quota.waiters
            if waiter.deadline is not None and waiter.deadline <= now
        ]
        for waiter in expired:
            self.quotas[waiter.queue].waiters.remove(waiter)
            waiter.ended = "timeout"
        return expired

    # -- management -----------------------------------------------------------------------------------------------------------

    def remove_chosen(
        self, queues: Sequence[ModelQueue], chosen: Callable[[ModelMessage], bool], target: ModelQueue | None
    ) -> list[ModelMessage]:
        """Delete the chosen unheld messages, or move them unchanged to `target`, and return them (T17)."""
        everything: list[ModelMessage] = []
        for queue in queues:
            done = [message for message in queue.in_state(*UNHELD) if chosen(message)]
            done.sort(key=lambda message: message.sequence)
            copies = []
            for message in done:
                copy = message.copy()
                copy.stored = message.stored
                copies.append(copy)
            queue.leave(done, "messages_deleted" if target is None else "messages_moved")
            if target is not None and done:
                self.transfer(target, copies)
            everything += done
        return everything

    # -- restart ---------------------------------------------------------------------------------------------------------

    def restart(self) -> None:
        """Reload the stored messages in order.

        A handed-over message counts one more delivery, and a prefetched message does not (IF-11). Pauses, redelivery delays, owners
        and unstored messages are lost.
        """
        self.server.clear()
        self.unwritten = []
        exceeded: dict[ModelQueue, list[ModelMessage]] = {}
        for topic in self.topics.values():
            topic.flags.clear()
            topic.subscriptions = [subscription for subscription in topic.subscriptions if subscription.stored]
        for queue in self.all_queues():
            present = [message for message in queue.messages if message.stored and message.state != "send"]
            queue.messages, queue.receivers = [], []
            queue.flags.clear()
            queue.heads.clear()
            queue.counters.clear()
            for message in sorted(present, key=lambda message: message.sequence):
                interrupted = message.handed_over
                message.count += interrupted
                message.owner, message.arrival, message.due, message.excluded = None, None, None, []
                if interrupted and 0 <= self.limit(queue) < message.count:
                    exceeded.setdefault(queue, []).append(message)
                else:
                    queue.enter([message], self.clock.wall())
        for name in [name for name, queue in self.queues.items() if name not in DEFINED_QUEUES and not queue.counters]:
            del self.queues[name]
        for queue, messages in exceeded.items():
            queue.messages += messages
            queue.add_to("messages_received", len(messages))
            queue.add_to("bytes_received", sum(message.size for message in messages))
            self.redirect(queue, messages, f"{LIMIT_REASON}: the process ended before it was settled", counter="messages_discarded")
