"""The state machine's initial setup and its steps that send (T1 to T7, IF-31)."""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from jmsclient.destination import Queue
from jmsclient.errors import (
    DestinationPausedError,
    MessageTooLargeError,
    ResourceAllocationError,
    SendError,
)
from tests.support.embedded.model.machine import TOPIC, BrokerMachine, no_change
from tests.support.embedded.model.participants import BlockedSend
from tests.support.embedded.reference.broker import DEFINED_QUEUES, ModelQuota, ModelSend, TopicModel, settings_of

QUEUES = st.sampled_from(DEFINED_QUEUES)
NUMBER = st.integers(0, 7)
COLOURS = st.sampled_from(["red", "blue"])
SOMETIMES = st.sampled_from([False, False, False, True])
PAUSES = st.sampled_from(["production", "insertion", "consumption"])
PAUSE_TARGETS = st.sampled_from([Queue("q1"), Queue("q2"), Queue("q3"), TOPIC, None])
MAXIMA = st.sampled_from([-1, -1, 3, 5, 0])

SETTINGS = st.fixed_dictionaries(
    {
        "redelivery_limit": st.sampled_from([-1, 0, 1, 2]),
        "redelivery_delay": st.sampled_from([-1.0, -1.0, 0.0, 2.0]),
        "redelivery_multiplier": st.sampled_from([1.0, 2.0]),
        "redelivery_delay_maximum": st.sampled_from([None, 3.0]),
        "error_destination": st.sampled_from(["DLQ", "DLQ", None]),
        "unit_of_order": st.sampled_from([None, None, "unit"]),
    }
)
OVERRIDES = st.fixed_dictionaries(
    {
        "priority_override": st.sampled_from([-1, -1, 7]),
        "time_to_live_override": st.sampled_from([-1.0, -1.0, 0.0, 6.0]),
        "time_to_deliver_override": st.sampled_from([-1.0, -1.0, -1.0, 2.0]),
        "delivery_mode_override": st.sampled_from([None, None, None, "persistent", "non_persistent"]),
    }
)


class SendingSteps(BrokerMachine):
    """Adds the initial setup and the steps that send."""

    @initialize(
        q1_settings=SETTINGS,
        q2_settings=SETTINGS,
        q3_settings=SETTINGS,
        overrides=OVERRIDES,
        policy=st.sampled_from(["discard", "log", "redirect"]),
        maxima=st.tuples(MAXIMA, st.sampled_from([-1, -1, 90])),
        fifo=st.booleans(),
    )
    def begin(
        self,
        q1_settings: dict[str, object],
        q2_settings: dict[str, object],
        q3_settings: dict[str, object],
        overrides: dict[str, object],
        policy: str,
        maxima: tuple[int, int],
        fifo: bool,
    ) -> None:
        """Create the destinations: q1 with overrides and an expiration policy, q2 and q3 with a shared quota, and the topic t."""
        messages, size = maxima
        self.admin.create_quota("room", messages_maximum=messages, bytes_maximum=size, policy="fifo" if fifo else "preemptive")
        options = {
            "q1": {**q1_settings, **overrides, "expiration_policy": policy},
            "q2": {**q2_settings, "quota": "room"},
            "q3": {**q3_settings, "quota": "room"},
        }
        model_quota = self.model_quota = ModelQuota(messages, size, fifo)
        for name, settings in options.items():
            self.admin.create_queue(name, **settings)  # type: ignore[arg-type]
            model_queue = self.model.queue(name, settings_of(**settings))
            if name != "q1":
                self.model.quotas[model_queue] = model_quota
                model_quota.members.append(model_queue)
        self.admin.create_topic(TOPIC.name, redelivery_limit=1)
        self.model.topics[TOPIC.name] = TopicModel()
        self.wait_until_idle()

    # -- sending ----------------------------------------------------------------------------------------------------------

    @rule(
        number=NUMBER,
        queue=QUEUES,
        transacted=SOMETIMES,
        count=st.integers(1, 3),
        persistent=st.booleans(),
        priority=st.sampled_from([4, 4, 4, 9]),
        time_to_live=st.sampled_from([None, None, None, 1.5, 4.0, 40.0]),
        delay=st.sampled_from([None, None, None, 1.0, 5.0]),
        colour=COLOURS,
        size=st.integers(0, 12),
        wait=st.sampled_from([0.0, 3.0, None]),
        on_worker=st.booleans(),
    )
    def send(
        self,
        number: int,
        queue: str,
        transacted: bool,
        count: int,
        persistent: bool,
        priority: int,
        time_to_live: float | None,
        delay: float | None,
        colour: str,
        size: int,
        wait: float | None,
        on_worker: bool,
    ) -> None:
        """Send up to three messages to a queue (T1 to T7, IF-31)."""
        options = {"priority": priority, "time_to_live": time_to_live, "delay": delay, "colour": colour, "size": size}
        parts = [{**options, "persistent": persistent ^ (index == 1)} for index in range(count)]
        self.put(number, queue, parts, transacted=transacted, wait=wait, on_worker=on_worker)

    def put(
        self, number: int, queue: str, parts: list[dict[str, Any]], *, transacted: bool, wait: float | None, on_worker: bool
    ) -> None:
        """Send one message for each of `parts`, in one call."""
        contents = [self.content(**part) for part in parts]
        session = self.session(number, transacted=transacted)
        model_queue = self.model.queue(queue)
        messages = [self.message(message, model_queue.settings) for message in contents]
        verdict = self.model.predict_send(queue, messages, may_wait=wait != 0.0)
        if verdict == "waits" and len(self.participants.blocked) >= (1 if self.stored else 4):
            return  # the store order of two blocked sends is unspecified, and the thread pool is limited
        sender = session.real.open_sender(Queue(queue), None)
        deadline = None if wait is None else self.clock.monotonic() + wait

        def call() -> None:
            sender.send(contents, room_deadline=deadline, confirm_timeout=None)

        if verdict == "waits":
            result = self.block(call)
            session.busy = True
            waiter = ModelSend(model_queue, session.model, [], deadline)
            self.participants.blocked.append(BlockedSend(waiter, session, result))
            blocked = self.participants.blocked[-1]

            def wait_too() -> None:
                blocked.waiter = self.model.send(queue, messages, session.model, deadline, may_wait=True)

            self.apply_to_model(wait_too)
            return
        errors = {
            "paused": DestinationPausedError,
            "never": MessageTooLargeError,
            "full": ResourceAllocationError,
            "part": SendError,
        }
        if verdict in errors:
            self.assert_rejected(
                lambda: self.do(call, on_worker=on_worker), errors[verdict], f"IF-31, T3: a send that is {verdict}"
            )
        else:
            self.do(call, on_worker=on_worker)
        if verdict in ("enters", "part"):
            self.apply_to_model(lambda: self.model.send(queue, messages, session.model, deadline, may_wait=False))
        else:
            self.apply_to_model(no_change)

    @rule(number=NUMBER, transacted=SOMETIMES, count=st.integers(1, 3), persistent=st.booleans(), colour=COLOURS)
    def publish(self, number: int, transacted: bool, count: int, persistent: bool, colour: str) -> None:
        """Publish to the topic, which copies each message to every matching subscription."""
        contents = [
            self.content(persistent=persistent, priority=4, time_to_live=None, delay=None, colour=colour, size=3)
            for _ in range(count)
        ]
        session = self.session(number, transacted=transacted)
        sender = session.real.open_sender(TOPIC, None)
        messages = [self.message(message, settings_of()) for message in contents]
        flags = self.topic().flags | self.model.server
        if flags & {"production", "insertion"}:
            self.assert_rejected(
                lambda: sender.send(contents, room_deadline=None, confirm_timeout=None), DestinationPausedError, "the pause table"
            )
            self.apply_to_model(no_change)
        else:
            sender.send(contents, room_deadline=None, confirm_timeout=None)
            self.apply_to_model(lambda: self.model.publish(TOPIC.name, messages, session.model))
