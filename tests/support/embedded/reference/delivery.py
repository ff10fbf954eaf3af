"""The part of the reference model that enqueues, dispatches, settles and redirects messages.

A stored message becomes visible at the end of a step (`run_until_idle`), as if the store had written it. The model follows
docs/reference/in-flight.md (T1 to T17, "Settlements") and the rules IF-11 to IF-14, IF-31 and IF-33.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace

from jmsclient.clock import Clock
from jmsclient.message.content import properties_size
from jmsclient.transport.contract import Verb
from jmsclient_embedded.broker.dead_letters import DELIVERIES, EXPIRED_REASON, FAILED_AT, ORIGINAL_DESTINATION, REASON
from jmsclient_embedded.broker.settlement import LIMIT_REASON, REJECTED_REASON
from jmsclient_embedded.settings import QueueSettings
from tests.support.embedded.reference.place import Message, Place, Session, Taker
from tests.support.embedded.reference.room import Room, TopicModel, Waiter

DEFINED = ("q1", "q2", "q3")
"""The queues that administration creates. Any other queue exists only while it is used."""


def settings_of(**given: object) -> QueueSettings:
    return replace(QueueSettings(), **given)  # type: ignore[arg-type]


class Delivery:
    """The model's destinations, with sending, dispatch and settlement."""

    def __init__(self, clock: Clock, *, stored: bool) -> None:
        self.clock = clock
        self.stored = stored
        self.server: set[str] = set()
        self.places: dict[str, Place] = {}
        self.topics: dict[str, TopicModel] = {}
        self.rooms: dict[Place, Room] = {}
        self.unwritten: list[tuple[Place, list[Message]]] = []
        self.sequence = itertools.count(1)

    # -- destinations ---------------------------------------------------------------------------------------------------

    def place(self, name: str, settings: QueueSettings | None = None) -> Place:
        """Return the queue with this name, creating it on first use."""
        if name not in self.places:
            self.places[name] = Place(name, settings or QueueSettings(), above=(self.server,))
        return self.places[name]

    def everywhere(self) -> list[Place]:
        return [*self.places.values(), *(one for topic in self.topics.values() for one in topic.subscriptions)]

    def define(self, place: Place, settings: QueueSettings, room: Room | None) -> None:
        """Change a queue's settings. If its quota changes, the senders blocked on the old quota fail (IF-31)."""
        place.settings = settings
        old = self.rooms.get(place)
        if old is not room:
            if old is not None:
                del self.rooms[place]
                old.members.remove(place)
                for waiter in [one for one in old.waiters if one.place is place]:
                    waiter.ended = "repointed"
                    old.waiters.remove(waiter)
            if room is not None:
                self.rooms[place] = room
                room.members.append(place)
        self.grant(place)

    # -- dispatch --------------------------------------------------------------------------------------------------------

    def grant(self, place: Place) -> None:
        """Dispatch as many messages as possible (T10), then assert that no receiver with demand has a message available."""
        if place.paused("consumption") or place.gone:
            return
        while any(self._take_some(place, taker) for taker in place.takers):
            pass
        for taker in place.takers:
            waiting = [one.id for one in place.visible if taker.may_have(one)]
            assert not (taker.demand and waiting), (
                f"J-13 {place.name}: {taker.name} wants {taker.demand} and may have {waiting} in order; next came {taker.next_id()}"
            )

    def _take_some(self, place: Place, taker: Taker) -> bool:
        """Dispatch the consecutive messages that the real receiver got, and return whether anything changed."""
        before = taker.seen
        expired = place.numbers.copy()
        while taker.demand and self._take_one(place, taker):
            pass
        if taker.pre_settled:
            place.leave([one for one in place.in_state("receive") if one.owner is taker], "messages_acknowledged")
        return taker.seen > before or place.numbers != expired

    def _take_one(self, place: Place, taker: Taker) -> bool:
        for message in place.visible:
            over = message.expires_at is not None and message.expires_at <= self.clock.wall()
            if over and (taker.colour is None or taker.may_have(message)):
                self.expire(place, [message])
                return True
            if taker.may_have(message):
                return taker.next_id() == message.id and self._taken(taker, message)
        return False

    def _taken(self, taker: Taker, message: Message) -> bool:
        arrival = taker.arrived()[taker.seen]
        assert arrival.delivery_count == message.count + 1, f"IF-11 {message.id}: {arrival} after {message.count} hand-overs"
        taker.seen += 1
        taker.demand -= 1
        message.state, message.owner, message.arrival = "receive", taker, arrival
        return True

    # -- sending --------------------------------------------------------------------------------------------------------

    def verdict(self, name: str, messages: Sequence[Message], *, may_wait: bool) -> str:
        """Return the expected result of a send: `paused`, `never` (too large), `waits`, `full`, `part` or `enters`."""
        place = self.place(name)
        if place.paused("production") or place.paused("insertion"):
            return "paused"
        room = self.rooms.get(place)
        if room is None:
            return "enters"
        if not all(room.fits_ever(one) for one in messages):
            return "never"
        fitting = 0 if room.must_wait() else room.fitting(messages)
        if fitting == len(messages):
            return "enters"
        return "waits" if may_wait else "part" if fitting else "full"

    def send(self, name: str, messages: Sequence[Message], session: Session, deadline: float | None, *, may_wait: bool) -> Waiter:
        """Perform a send that is not rejected, and return its progress, including the number of enqueued messages."""
        place = self.place(name)
        room = self.rooms.get(place)
        waiter = Waiter(place, session, list(messages), deadline)
        if room is None:
            self._enter_some(waiter, len(messages))
        elif not room.must_wait():
            self._enter_some(waiter, room.fitting(messages))
        if not waiter.left:
            waiter.ended = "entered"
        elif may_wait and room is not None:
            room.waiters.append(waiter)
        return waiter

    def _enter_some(self, waiter: Waiter, number: int) -> None:
        if number:
            some, waiter.left = waiter.left[:number], waiter.left[number:]
            waiter.entered += number
            self.put(waiter.place, some, waiter.session)

    def publish(self, name: str, messages: Sequence[Message], session: Session) -> None:
        """Copy the messages to each subscription that selects them. The topic must not be paused."""
        topic = self.topics[name]
        for place in topic.subscriptions:
            wanted = topic.wants[place]
            copies = [one.copy() for one in messages if wanted in (None, one.colour)]
            if copies:
                self.put(place, copies, session)

    def put(self, place: Place, messages: list[Message], session: Session) -> None:
        for one in messages:
            one.sequence = next(self.sequence)
            one.stored = self.stored and place.stored and one.persistent
        if session.transacted:
            self._hide(place, messages)
            for one in messages:
                one.in_transaction = True
            session.sent.append((place, messages))
        elif any(one.stored for one in messages):
            self._hide(place, messages)
            self.unwritten.append((place, messages))
        else:
            place.enter(messages, self.clock.wall())
            self.grant(place)

    def _hide(self, place: Place, messages: list[Message]) -> None:
        place.messages += messages
        for one in messages:
            one.state = "send"

    def _unhide(self, place: Place, messages: list[Message]) -> None:
        for one in messages:
            place.messages.remove(one)
            one.state = "gone"

    def settle_down(self) -> None:
        """Complete the pending store writes and admit blocked senders, until neither makes progress."""
        while True:
            parts, self.unwritten = self.unwritten, []
            for place, messages in parts:
                self._unhide(place, messages)
                place.enter(messages, self.clock.wall())
            for place in dict.fromkeys(place for place, _ in parts):
                self.grant(place)
            served = [self._serve(room) for room in set(self.rooms.values())]
            if not (parts or any(served)):
                return

    def _serve(self, room: Room) -> bool:
        before = sum(one.entered for one in room.waiters)
        after = 0
        for waiter in list(room.waiters):
            if not waiter.held_back:
                self._enter_some(waiter, room.fitting(waiter.left))
            after += waiter.entered
            if not waiter.left:
                waiter.ended = "entered"
                room.waiters.remove(waiter)
            elif room.fifo and not waiter.held_back:
                break
        return after > before

    # -- settling ---------------------------------------------------------------------------------------------------------

    def settle(self, messages: list[Message], verb: Verb, delay: float = 0.0, *, forced: bool = False) -> None:
        """Apply one outcome to held messages of one queue. `forced` means that administration settles instead of the owner."""
        if not messages:
            return
        owner = messages[0].owner
        assert owner is not None
        place, session = owner.place, owner.session
        if forced:
            for one in messages:
                assert one.owner is not None
                theirs = one.owner.session
                if theirs.transacted and (one in theirs.accepted or one.handed_over):
                    theirs.broken |= verb is not Verb.ACCEPT
                if one in theirs.accepted:
                    theirs.accepted.remove(one)
        if verb is Verb.ACCEPT and session.transacted and not forced:
            session.accepted += messages
        elif verb is Verb.ACCEPT:
            place.leave(messages, "messages_acknowledged")
            self.grant(place)
        elif verb is Verb.DEAD_LETTER and place.settings.error_destination == place.name:
            for seen in (True, False):
                some = [one for one in messages if one.handed_over is seen]
                self.give_back(place, some, counted=seen, delay=0.0, planned=True)
            self.grant(place)
        elif verb is Verb.DEAD_LETTER:
            self.redirect(place, messages, REJECTED_REASON, unwanted="messages_discarded")
            self.grant(place)
        elif verb is Verb.EXPIRE:
            wall = self.clock.wall()
            over = [one for one in messages if one.expires_at is not None and one.expires_at <= wall]
            self.expire(place, over)
            self.give_back(
                place, [one for one in messages if one not in over], counted=False, delay=delay, planned=False, barred=True
            )
            self.grant(place)
        else:
            counted = verb is not Verb.RELEASE
            self.give_back(place, messages, counted=counted, delay=delay, planned=counted, barred=verb is Verb.RETRY_ELSEWHERE)
            self.grant(place)

    def limit(self, place: Place) -> int:
        """Return the redelivery limit: ten by default, and none for an error destination or a queue that is its own (IF-13)."""
        if place.settings.error_destination == place.name:
            return -1
        if place.settings.redelivery_limit is not None:
            return place.settings.redelivery_limit
        named = {"DLQ", *(one.settings.error_destination for one in self.places.values())}
        return -1 if place.name in named else 10

    def give_back(
        self, place: Place, messages: Sequence[Message], *, counted: bool, delay: float, planned: bool, barred: bool = False
    ) -> None:
        """Requeue messages, or redirect them at the redelivery limit, without dispatching them (T13 to T15)."""
        exceeded = []
        for one in messages:
            if barred and one.owner is not None:
                one.barred.append(one.owner)
            one.owner, one.arrival = None, None
            one.count += counted
            if counted and 0 <= self.limit(place) < one.count:
                exceeded.append(one)
                continue
            wait = self._delay(place.settings, one.count, delay) if planned else delay
            if wait > 0:
                one.state, one.due = "delayed", self.clock.monotonic() + wait
            else:
                place.show(one)
        if exceeded:
            self.redirect(place, exceeded, LIMIT_REASON, unwanted="messages_discarded")

    def _delay(self, settings: QueueSettings, deliveries: int, wanted: float) -> float:
        base = settings.redelivery_delay if settings.redelivery_delay >= 0 else wanted
        longest = settings.redelivery_delay_maximum
        grown = base * settings.redelivery_multiplier ** max(0, deliveries - 1)
        return grown if longest is None else min(grown, longest)

    def redirect(self, place: Place, messages: Sequence[Message], reason: str, *, unwanted: str) -> None:
        """Move messages to the error destination without expiration and delivery time.

        If there is none, count them as `counter`.
        """
        target = place.settings.error_destination
        copies = []
        for one in messages:
            copy = one.copy()
            copy.expires_at = copy.birth = None
            copy.stored = one.stored
            copy.why = properties_size({ORIGINAL_DESTINATION: place.address, REASON: reason, DELIVERIES: 1, FAILED_AT: 1.0})
            copy.size += copy.why - one.why
            copies.append(copy)
        place.leave(messages, unwanted if target is None else "messages_moved")
        if target is not None and copies:
            self.transfer(self.place(target), copies)

    def transfer(self, target: Place, copies: Sequence[Message]) -> None:
        for copy in copies:
            copy.sequence = next(self.sequence)
            if copy.stored:
                self._hide(target, [copy])
                self.unwritten.append((target, [copy]))
            else:
                target.enter([copy], self.clock.wall())
        self.grant(target)

    def expire(self, place: Place, messages: Sequence[Message]) -> None:
        """Apply the queue's expiration policy to the messages (T16)."""
        if place.settings.expiration_policy == "redirect":
            self.redirect(place, messages, EXPIRED_REASON, unwanted="messages_expired")
        else:
            place.leave(messages, "messages_expired")
