"""A reference model of the embedded broker, built on plain lists and independent of the broker's implementation.

This module adds transactions, closing, pauses, time, management and restarts to delivery.py. It follows docs/reference/in-flight.md
(T5 to T17, "Pauses") and the rules IF-5 to IF-15, IF-28 and IF-31 to IF-35.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from jmsclient_embedded.broker.settlement import LIMIT_REASON
from tests.support.embedded.reference.delivery import DEFINED, Delivery, settings_of
from tests.support.embedded.reference.place import UNHELD, Message, Place, Session, Taker
from tests.support.embedded.reference.room import Room, TopicModel, Waiter

__all__ = ["DEFINED", "Reference", "Room", "TopicModel", "Waiter", "settings_of"]


class Reference(Delivery):
    """The complete reference model of the broker."""

    # -- transactions, receivers and sessions ----------------------------------------------------------------------------

    def commit(self, session: Session) -> bool:
        """Commit in send order (T5, T12). Return False if the transaction had to be rolled back instead."""
        if session.broken:
            self.rollback(session, 0.0, planned=False)
            return False
        for _, messages in session.sent:
            for one in messages:
                one.sequence = next(self.sequence)
        for place, messages in session.sent:
            self._unhide(place, messages)
            place.enter(messages, self.clock.wall())
        accepted = self._by_place(session.accepted)
        for place, messages in accepted.items():
            place.leave(messages, "messages_acknowledged")
        touched = [*(place for place, _ in session.sent), *accepted]
        session.sent, session.accepted = [], []
        for place in dict.fromkeys(touched):
            self.grant(place)
        return True

    def rollback(self, session: Session, delay: float, *, planned: bool = True) -> None:
        """Roll back, requeueing all accepted messages before any is dispatched again (T6, T14)."""
        for place, messages in session.sent:
            self._unhide(place, messages)
        accepted = self._by_place(session.accepted)
        session.sent, session.accepted, session.broken = [], [], False
        for place, messages in accepted.items():
            self.give_back(place, messages, counted=True, delay=delay, planned=planned)
        for place in accepted:
            self.grant(place)

    def _by_place(self, messages: Sequence[Message]) -> dict[Place, list[Message]]:
        found: dict[Place, list[Message]] = {}
        for one in messages:
            assert one.owner is not None
            found.setdefault(one.owner.place, []).append(one)
        return found

    def open(self, taker: Taker) -> None:
        place = taker.place
        place.takers.append(taker)
        taker.session.takers.append(taker)
        place.add_to("consumers_total", 1)
        place.numbers["consumers_high"] = max(place.numbers.get("consumers_high", 0), len(place.takers))

    def close(self, taker: Taker) -> None:
        """Close a receiver. Its messages pass to its session (IF-9), and a non-durable subscription ends."""
        if taker.open:
            taker.open = False
            taker.demand = 0
            taker.place.takers.remove(taker)
            if taker.place.name not in self.places and not taker.place.stored and not taker.place.takers:
                self.end_subscription(taker.place)

    def end_subscription(self, place: Place) -> None:
        """Remove a subscription and delete its unheld messages. Held messages are deleted when they are settled."""
        for topic in self.topics.values():
            if place in topic.subscriptions:
                topic.subscriptions.remove(place)
        place.leave(place.in_state(*UNHELD), "messages_deleted")
        place.gone = True

    def close_session(self, session: Session, how: str = "closed") -> None:
        """Roll back and requeue the session's messages without delay, counting only those handed over (IF-9, IF-14)."""
        for room in set(self.rooms.values()):
            for waiter in [one for one in room.waiters if one.session is session]:
                waiter.ended = how
                room.waiters.remove(waiter)
        for taker in session.takers:
            self.close(taker)
        for place, messages in session.sent:
            self._unhide(place, messages)
        session.sent, session.accepted, session.broken = [], [], False
        touched = []
        for taker in session.takers:
            held = [one for one in taker.place.in_state("receive") if one.owner is taker]
            held.sort(key=lambda one: taker.arrived().index(one.arrival))  # type: ignore[arg-type]
            seen, unseen = [one for one in held if one.handed_over], [one for one in held if not one.handed_over]
            self.give_back(taker.place, seen, counted=True, delay=0.0, planned=False)
            self.give_back(taker.place, unseen, counted=False, delay=0.0, planned=False)
            touched.append(taker.place)
        for place in dict.fromkeys(touched):
            self.grant(place)

    # -- pauses and time ----------------------------------------------------------------------------------------------------

    def pause(self, flags: set[str], places: Sequence[Place], what: str, *, paused: bool) -> bool:
        """Set or clear a pause that applies to `queues`, and return whether it changed."""
        if (what in flags) is paused:
            return False
        before = {place: place.paused("consumption") for place in places}
        (flags.add if paused else flags.remove)(what)
        for place in places:
            if not place.paused("insertion"):
                for one in sorted(place.in_state("paused"), key=lambda one: one.sequence):
                    place.show(one)
            if place.paused("consumption") and not before[place]:
                self._recall(place)
            self.grant(place)
        return True

    def _recall(self, place: Place) -> None:
        """Requeue the messages that were not handed over and restore the receivers' demand (T13, IF-20)."""
        for taker in place.takers:
            unseen = [
                one
                for one in place.in_state("receive")
                if one.owner is taker and not one.handed_over and one not in taker.session.accepted
            ]
            taker.demand += len(unseen)
            self.give_back(place, unseen, counted=False, delay=0.0, planned=False)

    def scan(self) -> None:
        """Expire every unheld message whose expiration has passed (T16)."""
        wall = self.clock.wall()
        for place in self.everywhere():
            gone = [one for one in place.in_state(*UNHELD) if one.expires_at is not None and one.expires_at <= wall]
            if gone:
                self.expire(place, sorted(gone, key=lambda one: one.sequence))
                self.grant(place)

    def fall_due(self) -> None:
        """Make the delayed messages that are due visible, earliest first (T8)."""
        now, wall = self.clock.monotonic(), self.clock.wall()
        for place in self.everywhere():
            delayed = place.in_state("delayed")
            again = [(one.due, one.sequence, one) for one in delayed if one.due is not None and one.due <= now]
            born = [(one.birth, one.sequence, one) for one in delayed if one.due is None and (one.birth or 0.0) <= wall]
            for *_, one in (*sorted(again, key=lambda one: one[:2]), *sorted(born, key=lambda one: one[:2])):
                place.show(one)
            if again or born:
                self.grant(place)

    def time_out(self) -> list[Waiter]:
        """Fail and return the blocked sends whose deadline has passed (T3)."""
        now = self.clock.monotonic()
        over = [
            one for room in set(self.rooms.values()) for one in room.waiters if one.deadline is not None and one.deadline <= now
        ]
        for waiter in over:
            self.rooms[waiter.place].waiters.remove(waiter)
            waiter.ended = "timeout"
        return over

    # -- management -----------------------------------------------------------------------------------------------------------

    def take_away(self, places: Sequence[Place], chosen: Callable[[Message], bool], target: Place | None) -> list[Message]:
        """Delete the chosen unheld messages, or move them unchanged to `target`, and return them (T17)."""
        everything: list[Message] = []
        for place in places:
            done = [one for one in place.in_state(*UNHELD) if chosen(one)]
            done.sort(key=lambda one: one.sequence)
            copies = []
            for one in done:
                copy = one.copy()
                copy.stored = one.stored
                copies.append(copy)
            place.leave(done, "messages_deleted" if target is None else "messages_moved")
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
        exceeded: dict[Place, list[Message]] = {}
        for topic in self.topics.values():
            topic.flags.clear()
            topic.subscriptions = [one for one in topic.subscriptions if one.stored]
        for place in self.everywhere():
            there = [one for one in place.messages if one.stored and one.state != "send"]
            place.messages, place.takers = [], []
            place.flags.clear()
            place.heads.clear()
            place.numbers.clear()
            for one in sorted(there, key=lambda one: one.sequence):
                interrupted = one.handed_over
                one.count += interrupted
                one.owner, one.arrival, one.due, one.barred = None, None, None, []
                if interrupted and 0 <= self.limit(place) < one.count:
                    exceeded.setdefault(place, []).append(one)
                else:
                    place.enter([one], self.clock.wall())
        for name in [name for name, place in self.places.items() if name not in DEFINED and not place.numbers]:
            del self.places[name]
        for place, messages in exceeded.items():
            place.messages += messages
            place.add_to("messages_received", len(messages))
            place.add_to("bytes_received", sum(one.size for one in messages))
            self.redirect(
                place, messages, f"{LIMIT_REASON}: the process ended before it was settled", unwanted="messages_discarded"
            )
