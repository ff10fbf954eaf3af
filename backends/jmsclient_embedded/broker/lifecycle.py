"""Opens and closes consumers and sessions at the broker, and releases the messages that they hold.

Runs under the broker's lock. Closing a session also ends its blocked sends.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import get_ident

from jmsclient.selector import Selector
from jmsclient.transport.brokers.default_outcome import DefaultOutcome
from jmsclient.transport.contract import RELEASE, Receiver, Sink
from jmsclient_embedded.broker.admission import Admission
from jmsclient_embedded.broker.dispatcher import Dispatcher, call_when_idle, take_undelivered
from jmsclient_embedded.broker.settlement import Settler
from jmsclient_embedded.broker.transactions import Transactions
from jmsclient_embedded.queues.consumer import BrokerConsumer, BrokerSession
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import MessageOwner
from jmsclient_embedded.queues.transaction import SessionTransaction


class ConsumerLifecycle:
    """Opens and closes consumers and sessions.

    `on_queue_released` is called under the lock with a queue that has lost a consumer or a message owner.
    """

    def __init__(self, dispatcher: Dispatcher, settler: Settler, admission: Admission, transactions: Transactions) -> None:
        self.on_queue_released: Callable[[DispatchQueue], None] = _ignore
        self._dispatcher = dispatcher
        self._settler = settler
        self._admission = admission
        self._transactions = transactions

    def open_session(self, origin: object = None, *, transacted: bool = False, process: int | None = None) -> BrokerSession:
        """Create the broker's state for a new session."""
        name = f"session-{next(self._dispatcher.id_counter)}"
        return BrokerSession(name, origin, SessionTransaction() if transacted else None, process)

    def open_consumer(
        self,
        dispatch_queue: DispatchQueue,
        broker_session: BrokerSession,
        receiver: Receiver,
        sink: Sink,
        *,
        pre_settled: DefaultOutcome | None = None,
        selector: Selector | None = None,
        is_browser: bool = False,
    ) -> BrokerConsumer:
        """Create a consumer on a queue, with no demand yet. The session must be open."""
        number = next(self._dispatcher.id_counter)
        kind = "browser" if is_browser else "consumer"
        owner = MessageOwner(
            dispatch_queue.queue, number, f"{kind}-{number}", selector, transacted=broker_session.transaction is not None
        )
        owner.transaction = broker_session.transaction
        owner.process = broker_session.process
        browse_cursor = dispatch_queue.queue.snapshot() if is_browser else None
        consumer = BrokerConsumer(
            dispatch_queue, owner, broker_session, receiver, sink, pre_settled=pre_settled, browse_cursor=browse_cursor
        )
        broker_session.consumers.add(consumer)
        if not is_browser:
            self._dispatcher.owners[number] = dispatch_queue.queue.owners[number] = owner
            dispatch_queue.attach(consumer)
        return consumer

    def close_consumer(self, consumer: BrokerConsumer, on_closed: Callable[[], None]) -> None:
        """Stop dispatching to a consumer, and call `on_closed` once no delivery to it is in progress.

        Undelivered messages are released at once. Delivered but unsettled messages pass to the consumer's session.
        """
        if not consumer.closing:
            consumer.closing = True
            consumer.dispatch_queue.detach(consumer)
            self._settler.release(consumer.dispatch_queue, take_undelivered(consumer), RELEASE)
            consumer.outbox = []
            if not consumer.is_pushing:
                self._transfer_to_session(consumer)
        call_when_idle(consumer, on_closed)

    def close_session(self, broker_session: BrokerSession, on_closed: Callable[[], None]) -> None:
        """Close a session's consumers, then requeue all of its unsettled messages and call `on_closed` (IF-9)."""
        broker_session.close_callbacks.append(on_closed)
        broker_session.closing = True
        self._admission.fail_session_sends(broker_session)
        for consumer in tuple(broker_session.consumers):
            self.close_consumer(consumer, _noop)
        if not broker_session.consumers:
            self._end_session(broker_session)
        elif any(consumer.push_thread_id == get_ident() for consumer in broker_session.consumers):
            # A sink is closing its own session. Waiting would deadlock, so report success now and finish after the sink returns.
            on_closed()

    def lose_session(self, broker_session: BrokerSession) -> None:
        """Requeue all messages of a session whose connection was lost, even while a delivery is in progress (IF-10)."""
        broker_session.closing = True
        self._admission.fail_session_sends(broker_session, lost=True)
        for consumer in tuple(broker_session.consumers):
            consumer.closing = True
            consumer.dispatch_queue.detach(consumer)
            consumer.outbox = []
        for consumer in tuple(broker_session.consumers):
            self._transfer_to_session(consumer)
        self._end_session(broker_session)

    def on_idle(self, consumer: BrokerConsumer) -> None:
        """Finish a consumer's pending close and run its `idle_callbacks`. Called once no thread is delivering to the consumer."""
        if consumer.closing:
            self._transfer_to_session(consumer)
        callbacks, consumer.idle_callbacks = consumer.idle_callbacks, []
        for callback in callbacks:
            callback()

    def _transfer_to_session(self, consumer: BrokerConsumer) -> None:
        broker_session = consumer.broker_session
        owner = consumer.owner
        if consumer not in broker_session.consumers:
            return
        broker_session.consumers.discard(consumer)
        if consumer.browse_cursor is None:
            for empty_owner in [inherited for inherited in broker_session.inherited if not inherited.held]:
                broker_session.inherited.remove(empty_owner)
                self._remove_owner(empty_owner)
            owner.name = broker_session.name
            broker_session.inherited.append(owner)
            self.on_queue_released(consumer.dispatch_queue)
        if broker_session.closing and not broker_session.consumers:
            self._end_session(broker_session)

    def _end_session(self, broker_session: BrokerSession) -> None:
        if broker_session.transaction is not None:
            self._transactions.abandon(broker_session.transaction)
        owners, broker_session.inherited = broker_session.inherited, []
        self._settler.release_unsettled(owners)
        for owner in owners:
            self._remove_owner(owner)
        callbacks, broker_session.close_callbacks = broker_session.close_callbacks, []
        for callback in callbacks:
            callback()

    def _remove_owner(self, owner: MessageOwner) -> None:
        del self._dispatcher.owners[owner.number]
        del owner.queue.owners[owner.number]
        dispatch_queue = self._dispatcher.queues.get(owner.queue.name)
        if dispatch_queue is not None:
            self.on_queue_released(dispatch_queue)


def _noop() -> None:
    pass


def _ignore(dispatch_queue: DispatchQueue) -> None:
    pass
