"""The state machine's steps for pauses, time and administration.

Covers T3, T8, T9, T16, T17, IF-2, IF-3, IF-15, IF-20 and IF-31 to IF-35.
"""

from __future__ import annotations

from collections.abc import Callable

from hypothesis import strategies as st
from hypothesis.stateful import rule

from jmsclient.destination import Destination, Queue
from jmsclient.errors import (
    DestinationPausedError,
    IllegalStateError,
    InvalidDestinationError,
)
from jmsclient.transport.contract import ReceiverSpec, Verb
from tests.support.embedded.model.machine import TOPIC, ids_of, no_change
from tests.support.embedded.model.participants import IdSink
from tests.support.embedded.model.receiving import ReceivingSteps
from tests.support.embedded.model.sending import MAXIMA, NUMBER, PAUSE_TARGETS, PAUSES, QUEUES, SETTINGS, SOMETIMES
from tests.support.embedded.reference.broker import DEFINED_QUEUES, ModelQuota, settings_of
from tests.support.embedded.reference.queue import ModelMessage
from tests.support.waiting import TIMEOUT


class ManagingSteps(ReceivingSteps):
    """Adds the steps for pauses, time and administration."""

    # -- pauses and time --------------------------------------------------------------------------------------------------------

    @rule(kind=PAUSES, destination=PAUSE_TARGETS, again=SOMETIMES, on_worker=st.booleans())
    def pause(self, kind: str, destination: Destination | None, again: bool, on_worker: bool) -> None:
        """Toggle a pause (T9, T13, IF-20). If `again` is true, repeat its current setting instead, which must change nothing."""
        self.set_pause(kind, destination, (kind in self.flags(destination)) is again, on_worker=on_worker)

    def set_pause(self, kind: str, destination: Destination | None, paused: bool, *, on_worker: bool = False) -> None:
        call = getattr(self.admin, f"{'pause' if paused else 'resume'}_{kind}")
        changed = self.do(lambda: call(destination), on_worker=on_worker)
        flags = self.flags(destination)
        expected = self.apply_to_model(lambda: self.model.pause(flags, self.queues_of(destination), kind, paused=paused))
        assert changed is expected, f"{kind} of {destination} was {'not ' if changed else ''}{paused} before"

    @rule(
        seconds=st.sampled_from([0.5, 1.0, 2.5, 6.0, 31.0, 31.0]),
        jump=st.sampled_from([0.0, 0.0, 0.0, 3600.0, -3600.0, 3.0]),
        number=NUMBER,
    )
    def time(self, seconds: float, jump: float, number: int) -> None:
        """Advance the clock and possibly move the wall clock (T3, T8, T16, IF-2, IF-3, IF-33)."""
        if number > 4:
            parts = [{"persistent": number > 5, "time_to_live": 1.5}, {"persistent": number > 5, "delay": 1.0}]
            self.put(number, DEFINED_QUEUES[number % 3], parts, transacted=False, wait=0.0, on_worker=False)
        end = self.clock.monotonic() + seconds
        timed_out = [send for send in self.participants.blocked if send.waiter.deadline is not None and send.waiter.deadline <= end]
        if timed_out and (
            len(timed_out) > 1
            or any(message.expires_at is not None for model_queue in self.model.all_queues() for message in model_queue.messages)
        ):
            return  # If a send timeout and another timeout or an expiry fall into the same step, their order is unspecified.
        self.clock.jump_wall(jump)
        self.clock.advance(seconds)
        for send in timed_out:
            send.result.exception(TIMEOUT)
        scanned = self.wait_until_idle()
        self.model.time_out()
        if scanned:
            self.model.scan()
        self.model.release_due()
        self.model.run_until_idle()
        self.finish_blocked()

    # -- management ---------------------------------------------------------------------------------------------------------------

    @rule(
        action=st.sampled_from(["move", "delete", "drain"]),
        destination=st.sampled_from([Queue("q1"), Queue("q2"), TOPIC]),
        colour=st.sampled_from([None, "red"]),
        by_id=st.booleans(),
        ready=st.booleans(),
    )
    def manage(self, action: str, destination: Destination, colour: str | None, by_id: bool, ready: bool) -> None:
        """Move, delete or drain messages (T17, IF-35)."""
        queues = self.queues_of(destination)
        everything = [message for model_queue in queues for message in model_queue.messages]
        wanted = ids_of(everything[::2]) if by_id or (action == "delete" and colour is None) else None
        selector = None if colour is None else f"colour = '{colour}'"

        def chosen(message: ModelMessage) -> bool:
            return action == "drain" or (colour in (None, message.colour) and (wanted is None or message.id in wanted))

        target = self.model.queues["q3"]
        calls: dict[str, Callable[[], object]] = {
            "move": lambda: self.admin.move(destination, Queue("q3"), selector, message_ids=wanted),
            "delete": lambda: self.admin.delete(destination, selector, message_ids=wanted),
            "drain": lambda: self.admin.drain(destination),
        }
        if ready:
            self.set_pause("consumption", destination, True)
        flags = self.model.server | self.flags(destination)
        if "consumption" not in flags or flags & {"production", "insertion"}:
            self.assert_rejected(calls[action], IllegalStateError, f"T17: {action} while {flags} is paused")
            self.apply_to_model(no_change)
        elif action == "move" and (target.paused("production") or target.paused("insertion")):
            self.assert_rejected(calls[action], DestinationPausedError, "T17: a move into what is paused")
            self.apply_to_model(no_change)
        else:
            held = sorted(
                (message.id, message.display_name)
                for message in everything
                if message.state in ("send", "receive") and chosen(message)
            )
            picked = {message.id for message in everything if chosen(message)}
            held = sorted(held + [(message_id, "not selected") for message_id in set(wanted or ()) - picked if action != "drain"])
            result = calls[action]()
            removed = self.apply_to_model(lambda: self.model.remove_chosen(queues, chosen, target if action == "move" else None))
            assert sorted(result.done) == sorted(ids_of(removed)), f"IF-35: {result} but {ids_of(removed)}"  # type: ignore[attr-defined]
            assert sorted(result.refused) == held, f"IF-35: {result} but {held} cannot"  # type: ignore[attr-defined]

    @rule(
        number=NUMBER,
        verb=st.sampled_from([Verb.RETRY, Verb.RELEASE, Verb.ACCEPT, Verb.DEAD_LETTER, Verb.EXPIRE]),
        by_message_id=st.booleans(),
    )
    def recover_stuck(self, number: int, verb: Verb, by_message_id: bool) -> None:
        """Settle held messages through administration. A later settlement by their owner is stale."""
        if by_message_id:
            self.receiver_with_messages(number)
        ended = dict.fromkeys(
            model_receiver.queue
            for session in self.participants.sessions
            for model_receiver in session.model.receivers
            if model_receiver.queue.deleted
        )
        held = [message for model_queue in (*self.model.all_queues(), *ended) for message in model_queue.in_state("receive")]
        if not held:
            self.assert_rejected(lambda: self.admin.recover_stuck("nobody", verb.value), InvalidDestinationError, "nobody holds")
            return
        message = held[number % len(held)]
        assert message.owner is not None
        name = message.id if by_message_id else message.owner.display_name
        matches = [other for other in held if other.owner is not None and name in (other.id, other.owner.display_name)]
        receivers = list(dict.fromkeys(other.owner for other in matches))
        order = [(model_receiver, [other for other in matches if other.owner is model_receiver]) for model_receiver in receivers]
        assert self.admin.recover_stuck(name, verb.value) == len(matches)

        def recovered() -> None:
            for model_receiver, messages in order:
                assert model_receiver is not None
                arrived = model_receiver.arrived()
                self.model.settle(sorted(messages, key=lambda message: arrived.index(message.arrival)), verb, forced=True)  # type: ignore[arg-type]

        self.apply_to_model(recovered)

    @rule(queue=QUEUES, colour=st.sampled_from([None, "red"]))
    def browse(self, queue: str, colour: str | None) -> None:
        """Browse a queue, which must list the visible messages in order and change nothing (IF-11)."""
        session = self.session(1, transacted=False)
        selector = None if colour is None else f"colour = '{colour}'"
        sink = IdSink()
        real = session.real.open_receiver(ReceiverSpec(destination=Queue(queue), selector=selector, kind="browse"), sink, None)
        real.request(1000)
        real.drain(None)
        wall = self.clock.wall()
        present = [
            message for message in self.model.queues[queue].visible if message.expires_at is None or message.expires_at > wall
        ]
        expect = [message.id for message in present if colour in (None, message.colour)]
        assert sink.ids == expect, f"browsing {queue} shows {sink.ids}, not {expect}"
        real.close(None)
        self.apply_to_model(no_change)

    @rule(queue=QUEUES)
    def reset_statistics(self, queue: str) -> None:
        """Reset the high-water marks of a queue (IF-15)."""
        self.admin.reset_statistics(queue)
        model_queue = self.model.queues[queue]
        model_queue.counters["messages_high"] = len(model_queue.current)
        model_queue.counters["bytes_high"] = sum(message.size for message in model_queue.current)
        model_queue.counters["consumers_high"] = len(model_queue.receivers)
        self.apply_to_model(no_change)

    @rule(queue=QUEUES, settings=SETTINGS, quota=st.sampled_from(["room", "room", "own", None]), messages=MAXIMA)
    def change_settings(self, queue: str, settings: dict[str, object], quota: str | None, messages: int) -> None:
        """Change a queue's settings. Existing messages are unaffected, and switching the quota fails blocked senders (IF-31)."""
        if self.stored and self.participants.blocked:
            return
        model_queue = self.model.queues[queue]
        old = self.model.quotas.get(model_queue)
        model_quota: ModelQuota | None = None
        if quota == "room":
            model_quota, options = self.model_quota, {**settings, "quota": "room"}
        elif quota == "own" and messages >= 0:
            model_quota = old if old is not None and old is not self.model_quota else ModelQuota(messages, -1)
            model_quota.messages_maximum, options = messages, {**settings, "messages_maximum": messages}
        else:
            options = settings
        self.admin.create_queue(queue, **options)  # type: ignore[arg-type]
        self.apply_to_model(lambda: self.model.define(model_queue, settings_of(**options), model_quota))

    @rule(messages=MAXIMA, size=st.sampled_from([-1, 90]), fifo=st.booleans())
    def change_quota(self, messages: int, size: int, fifo: bool) -> None:
        """Change the shared quota. A lower limit affects only new sends, and a higher limit admits blocked senders (IF-31)."""
        if self.stored and self.participants.blocked:
            return
        self.admin.create_quota("room", messages_maximum=messages, bytes_maximum=size, policy="fifo" if fifo else "preemptive")

        def changed() -> None:
            self.model_quota.messages_maximum, self.model_quota.bytes_maximum, self.model_quota.fifo = messages, size, fifo

        self.apply_to_model(changed)
