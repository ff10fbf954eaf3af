"""The state machine's steps that receive, settle and close (T8 to T15, IF-5, IF-9 to IF-14, IF-18, IF-28)."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import strategies as st
from hypothesis.stateful import rule

from jmsclient.destination import Queue
from jmsclient.errors import (
    IllegalStateError,
    InvalidDestinationError,
    TransactionRolledBackError,
)
from jmsclient.transport.contract import Outcome, ReceiverSpec, Verb
from jmsclient_embedded.transport import simulate_connection_loss
from tests.support.embedded.client import mark_handed_over
from tests.support.embedded.model.machine import TOPIC, no_change
from tests.support.embedded.model.participants import IdSink, ReceiverPair, SessionPair
from tests.support.embedded.model.sending import NUMBER, QUEUES, SOMETIMES, SendingSteps
from tests.support.embedded.reference.broker import DEFINED_QUEUES, settings_of
from tests.support.embedded.reference.queue import ModelQueue


class ReceivingSteps(SendingSteps):
    """Adds the steps that receive, settle and close."""

    # -- receiving ----------------------------------------------------------------------------------------------------------

    @rule(
        number=NUMBER,
        queue=QUEUES,
        transacted=SOMETIMES,
        colour=st.sampled_from([None, None, "red"]),
        demand=st.integers(0, 3),
        pre_settled=SOMETIMES,
    )
    def open_receiver(
        self, number: int, queue: str, transacted: bool, colour: str | None, demand: int, pre_settled: bool = False
    ) -> None:
        """Open a receiver on a queue, optionally with a selector or pre-settled (IF-5, RA-8, DO-1)."""
        session = self.session(number, transacted=transacted)
        spec = ReceiverSpec(
            destination=Queue(queue),
            selector=None if colour is None else f"colour = '{colour}'",
            pre_settled=pre_settled and not transacted,
        )
        receiver = self.open_receiver_pair(session, self.model.queue(queue), spec, colour)
        self.apply_to_model(lambda: self.model.open(receiver.model))
        if demand:
            self.request(receiver, demand)

    @rule(number=NUMBER, durable=st.booleans(), colour=st.sampled_from([None, "blue"]), demand=st.integers(0, 3))
    def subscribe(self, number: int, durable: bool, colour: str | None, demand: int) -> None:
        """Subscribe to the topic.

        A durable subscription belongs to the first connection. A different selector recreates it (Jakarta Messaging 8.3.3).
        """
        session = self.session(number & ~1 if durable else number, transacted=False)
        selector = None if colour is None else f"colour = '{colour}'"
        spec = ReceiverSpec(
            destination=TOPIC, selector=selector, kind="durable" if durable else "topic", name="d" if durable else None
        )
        topic = self.topic()
        model_queue = next((subscription for subscription in topic.subscriptions if subscription.stored), None) if durable else None
        if model_queue is not None and (
            model_queue.receivers or (topic.selectors[model_queue] != colour and model_queue.in_state("receive"))
        ):
            self.assert_rejected(
                lambda: session.real.open_receiver(spec, IdSink(), None), IllegalStateError, "a subscription in use"
            )
            self.apply_to_model(no_change)
            return
        if model_queue is not None and topic.selectors[model_queue] != colour:
            self.model.end_subscription(model_queue)
            model_queue = None
        if model_queue is None:
            model_queue = ModelQueue(
                f"t-{next(self.ids)}",
                settings_of(redelivery_limit=1),
                stored=durable,
                above=(self.model.server, topic.flags),
                destination=TOPIC.address,
            )
            topic.subscriptions.append(model_queue)
            topic.selectors[model_queue] = colour
        receiver = self.open_receiver_pair(session, model_queue, spec, None)
        self.apply_to_model(lambda: self.model.open(receiver.model))
        if demand:
            self.request(receiver, demand)

    @rule()
    def unsubscribe(self) -> None:
        """Delete the durable subscription and its messages, which must fail while the subscription is in use."""
        session = self.session(0, transacted=False)
        model_queue = next((subscription for subscription in self.topic().subscriptions if subscription.stored), None)
        if model_queue is None:
            self.assert_rejected(lambda: session.real.unsubscribe("d", None), InvalidDestinationError, "no such subscription")
        elif model_queue.receivers or model_queue.in_state("receive"):
            self.assert_rejected(lambda: session.real.unsubscribe("d", None), IllegalStateError, "a subscription in use")
        else:
            session.real.unsubscribe("d", None)
            gone = model_queue
            self.apply_to_model(lambda: self.model.end_subscription(gone))

    @rule(number=NUMBER, demand=st.integers(1, 4))
    def more_demand(self, number: int, demand: int) -> None:
        receiver = self.receiver(number)
        if receiver is not None:
            self.request(receiver, demand)

    def request(self, receiver: ReceiverPair, demand: int) -> None:
        receiver.real.request(demand)

        def wanted() -> None:
            if receiver.model.open:
                receiver.model.demand += demand
                self.model.grant(receiver.model.queue)

        self.apply_to_model(wanted)

    @rule(number=NUMBER)
    def drain(self, number: int) -> None:
        """Drain a receiver, which clears its demand (IF-18)."""
        receiver = self.receiver(number)
        if receiver is not None:
            receiver.real.drain(None)
            receiver.model.demand = 0
            self.apply_to_model(no_change)

    def receiver_with_messages(self, number: int) -> ReceiverPair | None:
        """Return a receiver that holds messages. If there is no such receiver, open a receiver and send messages to it. Return None
        if it gets no message, for example because of a pause.
        """
        if not any(receiver.held() for receiver in self.participants.receivers):
            queue = DEFINED_QUEUES[number % 3]
            self.open_receiver(number, queue, transacted=number > 4, colour=None, demand=3)
            self.put(
                number // 2, queue, [{"persistent": index != 1} for index in range(3)], transacted=False, wait=0.0, on_worker=False
            )
        candidates = [
            receiver for receiver in self.participants.receivers if receiver.held() and not self.session_of(receiver).busy
        ]
        return candidates[number % len(candidates)] if candidates else None

    @rule(number=NUMBER, count=st.integers(1, 3))
    def hand_over(self, number: int, count: int) -> None:
        """Hand some held messages over to the application (T11, IF-11)."""
        receiver = self.receiver_with_messages(number)
        if receiver is not None:
            unseen = [message.arrival for message in receiver.held() if not message.handed_over]
            mark_handed_over(receiver.real, [message for message in unseen[:count] if message is not None])
            self.apply_to_model(no_change)

    @rule(
        number=NUMBER,
        verb=st.sampled_from([Verb.ACCEPT, Verb.ACCEPT, *Verb]),
        which=st.integers(1, 7),
        delay=st.sampled_from([0.0, 0.0, 2.0]),
        seen=st.booleans(),
        twice=SOMETIMES,
        on_worker=st.booleans(),
    )
    def settle(self, number: int, verb: Verb, which: int, delay: float, seen: bool, twice: bool, on_worker: bool) -> None:
        """Settle some held messages. A message that is listed twice must be settled only once."""
        receiver = self.receiver_with_messages(number)
        if receiver is None:
            return
        held = receiver.held()[:3]
        chosen = [message for index, message in enumerate(held) if which >> index & 1] or held[:1]
        arrivals = [message.arrival for message in chosen if message.arrival is not None]
        if seen:
            mark_handed_over(receiver.real, arrivals)
        real = receiver.real
        self.do(lambda: real.settle(arrivals + arrivals[:twice], Outcome(verb=verb, delay=delay)), on_worker=on_worker)
        self.apply_to_model(lambda: self.model.settle(chosen, verb, delay))

    # -- ending transactions, receivers and sessions ---------------------------------------------------------------------

    @rule(number=NUMBER, commit=st.booleans(), delay=st.sampled_from([0.0, 3.0]))
    def end_transaction(self, number: int, commit: bool, delay: float) -> None:
        """Commit or roll back a transaction (T5, T6, T12, T14, IF-28)."""
        if number > 3:
            self.receiver_with_messages(number)
        else:  # send inside and then outside the transaction, to check the order after the commit
            for transacted in (True, False):
                part = {"persistent": number > 1}
                self.put(number, DEFINED_QUEUES[number % 3], [part, part], transacted=transacted, wait=0.0, on_worker=False)
        session = self.session(number, transacted=True)
        if not commit:
            session.real.rollback(redelivery_delay=delay, deadline=None)
            self.apply_to_model(lambda: self.model.rollback(session.model, delay))
        elif session.model.broken:
            self.assert_rejected(
                lambda: session.real.commit(None), TransactionRolledBackError, "IF-28: what it accepted was taken away"
            )
            self.apply_to_model(lambda: self.model.commit(session.model))
        else:
            session.real.commit(None)
            assert self.apply_to_model(lambda: self.model.commit(session.model))

    @rule(number=NUMBER)
    def close_receiver(self, number: int) -> None:
        """Close a receiver, whose unsettled messages pass to its session (IF-9)."""
        receiver = self.receiver_with_messages(number) if number > 3 else self.receiver(number)
        if receiver is not None:
            receiver.real.close(None)
            closed = receiver.model
            self.apply_to_model(lambda: self.model.close(closed))

    @rule(number=NUMBER, on_worker=st.booleans())
    def close_session(self, number: int, on_worker: bool) -> None:
        """Close a session, which fails its blocked send (IF-9, IF-14)."""
        if self.participants.sessions:
            session = self.participants.sessions[number % len(self.participants.sessions)]
            self.do(lambda: session.real.close(None), on_worker=on_worker)
            self.forget([session])

    def forget(self, sessions: Sequence[SessionPair], how: str = "closed") -> None:
        """Close the given sessions in the model and remove them and their receivers from the participants."""

        def gone() -> None:
            for session in sessions:
                self.model.close_session(session.model, how)

        self.apply_to_model(gone)
        self.participants.receivers = [
            pair for pair in self.participants.receivers if pair.model.session not in [session.model for session in sessions]
        ]
        self.participants.sessions = [pair for pair in self.participants.sessions if pair not in sessions]

    @rule()
    def lose_connection(self) -> None:
        """Drop the second connection, which must requeue its messages immediately (IF-10)."""
        lost = self.participants.transports.pop()
        simulate_connection_loss(lost)
        self.connect_one(None)
        self.forget([pair for pair in self.participants.sessions if pair.model.connection == 1], "lost")
