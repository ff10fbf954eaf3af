"""The asyncio `Session`, which the tasks of one loop may share. `SessionCore` implements its behaviour.

`commit` and `rollback` are plain functions that return a coroutine. This lets them identify the calling task even if `wait_for`
runs the coroutine in another task. Rules IF-28, IF-41 to IF-44.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from functools import partial
from types import TracebackType
from typing import Any

from jmsclient.aio.browser import QueueBrowser
from jmsclient.aio.consumer import AsyncReceiver, MessageConsumer
from jmsclient.aio.opening import opens
from jmsclient.aio.polled import PolledReader
from jmsclient.aio.producer import MessageProducer
from jmsclient.aio.sending import SendFate, Sending
from jmsclient.aio.session_state import SessionState
from jmsclient.aio.shutdown import OrderlyClose
from jmsclient.aio.temporary import TemporaryQueue, TemporaryTopic
from jmsclient.clock import Duration
from jmsclient.concurrency.coroutines import coroutine_function
from jmsclient.concurrency.waits import WaitSteps, as_steps
from jmsclient.destination import Destination, Queue, Topic
from jmsclient.errors import TransactionRolledBackError
from jmsclient.jms.core.closing import PER_CALL, Timeout
from jmsclient.jms.receiving.browser_core import open_browser
from jmsclient.jms.receiving.consumer_core import ConsumerCore
from jmsclient.jms.receiving.consumer_factory import consumer_spec, delete_subscription, open_consumer, subscription_spec
from jmsclient.options import ConsumerOptions
from jmsclient.transport.contract import ReceiverSpec


class Session:
    """The asyncio form of `jmsclient.Session`. Get one from `Connection.create_session`.

    Tasks may share a session, but a transaction belongs to the task that began it. Leaving its `async with` block closes it and
    rolls back uncommitted work.
    """

    def __init__(self, state: SessionState) -> None:
        self._state = state
        self._core = core = state.core
        self.acknowledge_mode = core.acknowledge_mode
        """The session's `AcknowledgeMode`."""
        self.transacted = core.transacted
        """Whether the mode is TRANSACTED."""

    @property
    def closed(self) -> bool:
        """Whether the session is closed."""
        return self._core.guard.closed

    @property
    def redelivery_delay(self) -> float:
        """Seconds before messages are redelivered after `recover` or `rollback`. May be set at any time."""
        return self._core.resources.redelivery_delay

    @redelivery_delay.setter
    def redelivery_delay(self, value: Duration) -> None:
        self._core.resources.redelivery_delay = value

    # -- consumers, producers and temporary destinations ------------------------------------------------------------

    @opens
    async def create_consumer(
        self,
        destination: str | Destination,
        selector: str | None = None,
        *,
        no_local: bool = False,
        prefetch: int | None = None,
        at_most_once: bool = False,
        default_outcome: str | None = "accepted",
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create a consumer for a queue or topic.

        Args:
            destination: A queue name, a URI or a destination.
            selector: A JMS selector that messages must match.
            no_local: Skip messages that this connection published to the topic.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            at_most_once: Have the broker settle messages as it sends them. A crash then loses the prefetched messages.
            default_outcome: With `at_most_once`, "accepted" removes each message. "rejected", "released" and "modified" requeue
                it for other consumers.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            InvalidDestinationError: The destination is invalid, or the broker refused it.
            InvalidSelectorError: The selector is invalid.
            UnsupportedFeatureError: The broker does not support the request.
            ConfigurationError: An argument is invalid.
            IllegalStateError: The session is closed.
            RequestTimeoutError: The broker did not respond in time.
        """
        spec = partial(
            consumer_spec,
            self._core,
            destination,
            selector,
            no_local=no_local,
            at_most_once=at_most_once,
            default_outcome=default_outcome,
        )
        return await self._open_consumer(spec, prefetch, options)

    @opens
    async def create_durable_consumer(
        self,
        topic: str | Topic,
        name: str,
        selector: str | None = None,
        *,
        no_local: bool = False,
        prefetch: int | None = None,
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create the consumer of a durable subscription, which collects messages until `unsubscribe`.

        Args:
            topic: The topic to subscribe to.
            name: The subscription's name.
            selector: A JMS selector that messages must match.
            no_local: Skip messages that this connection published to the topic.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            IllegalStateError: The connection has no client id, or the subscription already has a consumer.
            ConfigurationError: The subscription exists with another topic, selector or `no_local`.
            JmsClientError: As for `create_consumer`.
        """
        spec = partial(subscription_spec, self._core, "durable", topic, name, selector, no_local=no_local)
        return await self._open_consumer(spec, prefetch, options)

    @opens
    async def create_shared_consumer(
        self,
        topic: str | Topic,
        name: str,
        selector: str | None = None,
        *,
        prefetch: int | None = None,
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create a consumer of a shared subscription that ends when its last consumer closes.

        Args:
            topic: The topic to subscribe to.
            name: The subscription's name.
            selector: A JMS selector that messages must match.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            IllegalStateError: The subscription is in use with another topic or selector.
            JmsClientError: As for `create_consumer`.
        """
        spec = partial(subscription_spec, self._core, "shared", topic, name, selector)
        return await self._open_consumer(spec, prefetch, options)

    @opens
    async def create_shared_durable_consumer(
        self,
        topic: str | Topic,
        name: str,
        selector: str | None = None,
        *,
        prefetch: int | None = None,
        options: ConsumerOptions | None = None,
    ) -> MessageConsumer:
        """Create a consumer of a shared durable subscription. A client id is optional.

        Args:
            topic: The topic to subscribe to.
            name: The subscription's name.
            selector: A JMS selector that messages must match.
            prefetch: The most messages to fetch in advance, by default 100 on most backends. 0 fetches only during a receive
                and disables read ahead.
            options: Buffer and read ahead settings.

        Returns:
            The new consumer.

        Raises:
            JmsClientError: As for `create_shared_consumer`.
        """
        spec = partial(subscription_spec, self._core, "shared_durable", topic, name, selector)
        return await self._open_consumer(spec, prefetch, options)

    async def _open_consumer(
        self, spec: Callable[[], ReceiverSpec], prefetch: int | None, options: ConsumerOptions | None
    ) -> MessageConsumer:
        cleanup = ExitStack()

        def open_with_cleanup() -> ConsumerCore:
            reader = partial(PolledReader, acknowledge=self._state.acknowledge)
            consumer = open_consumer(self._core, spec(), prefetch, options, reader)
            cleanup.callback(consumer.close)
            return consumer

        try:
            core = await self._state.call(open_with_cleanup)
        except asyncio.CancelledError:  # close the consumer first, because the next call may open the same subscription
            self._state.ordered.run(cleanup.close).cancel()
            raise
        return MessageConsumer(AsyncReceiver(core, self._state, release_when_idle=options is None or options.idle_timeout > 0))

    async def unsubscribe(self, name: str) -> None:
        """Delete a durable subscription, shared or not, and its messages.

        Args:
            name: The subscription's name.

        Raises:
            IllegalStateError: The subscription has a consumer or unacknowledged messages.
            InvalidDestinationError: The subscription does not exist.
            UnsupportedFeatureError: The broker does not support the request.
        """
        await self._state.call(partial(delete_subscription, self._core, name))

    @opens
    async def create_browser(self, destination: str | Queue, selector: str | None = None) -> QueueBrowser:
        """Create a browser, which reads a queue's messages without consuming them.

        Args:
            destination: A queue name, a URI or a destination.
            selector: A JMS selector that messages must match.

        Returns:
            The new browser.

        Raises:
            InvalidDestinationError: The destination is not a queue.
            JmsClientError: As for `create_consumer`.
        """
        return QueueBrowser(await self._state.call(partial(open_browser, self._core, destination, selector)), self._state)

    @opens
    async def create_producer(
        self,
        destination: str | Destination | None = None,
        *,
        persistent: bool = True,
        priority: int = 4,
        time_to_live: Duration | None = None,
        delivery_delay: Duration = 0.0,
        send_timeout: Duration | None = None,
    ) -> MessageProducer:
        """Create a producer with defaults for the messages that it sends.

        Args:
            destination: The queue or topic to send to. With None, each send must name a destination.
            persistent: Whether the broker stores the message durably.
            priority: From 0 (lowest) to 9.
            time_to_live: Seconds until the message expires; None for never.
            delivery_delay: Seconds before the message may be delivered.
            send_timeout: Seconds to wait for quota or credit. It does not limit the wait for a confirmation.

        Returns:
            The new producer.

        Raises:
            InvalidDestinationError: The destination is invalid, or the broker refused it.
            ConfigurationError: An argument is invalid.
            UnsupportedFeatureError: The broker does not support the request.
            IllegalStateError: The session is closed.
        """
        core = self._state.open_producer(
            destination,
            persistent=persistent,
            priority=priority,
            time_to_live=time_to_live,
            delivery_delay=delivery_delay,
            send_timeout=send_timeout,
        )
        return MessageProducer(core, self._state)

    async def create_temporary_queue(self) -> TemporaryQueue:
        """Create a queue that lasts until it is deleted or the connection closes.

        Returns:
            A queue that any client can send to and only this connection can consume from.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
            IllegalStateError: The session is closed.
            RequestTimeoutError: The broker did not respond in time.
        """
        name = await self._state.call(partial(self._core.create_temporary, "queue"))
        return TemporaryQueue(name, weakref.ref(self._core.context))

    async def create_temporary_topic(self) -> TemporaryTopic:
        """Create a topic that lasts until it is deleted or the connection closes.

        Returns:
            A topic that any client can publish to and only this connection can subscribe to.

        Raises:
            UnsupportedFeatureError: The broker does not support the request.
            IllegalStateError: The session is closed.
            RequestTimeoutError: The broker did not respond in time.
        """
        name = await self._state.call(partial(self._core.create_temporary, "topic"))
        return TemporaryTopic(name, weakref.ref(self._core.context))

    # -- settling ---------------------------------------------------------------------------------------------------

    async def acknowledge(self) -> None:
        """Acknowledge all messages that the session has delivered. Only CLIENT and INDIVIDUAL modes are affected.

        This includes messages delivered to other tasks.

        Raises:
            IllegalStateError: The session is closed.
        """
        await self._state.acknowledge(None)

    async def recover(self) -> None:
        """Redeliver all of the session's unacknowledged messages, in order, after `redelivery_delay`.

        This includes messages delivered to other tasks.

        Raises:
            IllegalStateError: The session is TRANSACTED or closed.
        """
        await self._state.run_paused(as_steps(self._core.acknowledger.recover))

    @coroutine_function
    def commit(self) -> Coroutine[Any, Any, None]:
        """Commit the transaction's sends and receives, and begin the next transaction.

        Waits for pending sends, and rolls back if one fails. A started commit continues if its task is cancelled, so treat the
        transaction as in doubt then.

        Raises:
            TransactionRolledBackError: Nothing took effect, for example after a lost connection or an interrupted receive.
                Received messages are redelivered.
            TransactionInDoubtError: The outcome is unknown. The commit is not retried.
            IllegalStateError: The session is closed or not TRANSACTED.
        """
        return self._end_transaction(asyncio.current_task(), commit=True)

    @coroutine_function
    def rollback(self) -> Coroutine[Any, Any, None]:
        """Discard the transaction's sends, and redeliver its received messages in order after `redelivery_delay`.

        Raises:
            IllegalStateError: As for `commit`.
            RequestTimeoutError: The broker did not respond in time.
        """
        return self._end_transaction(asyncio.current_task(), commit=False)

    async def _end_transaction(self, task: asyncio.Task[Any] | None, *, commit: bool) -> None:
        state = self._state
        state.check_owner(task, for_rollback=not commit)
        state.owner = None
        unobserved = state.begin_sends() if self.transacted else []
        await state.run_paused(self._commit(unobserved) if commit else self._core.transaction.rollback_in_steps())

    def _commit(self, unobserved: list[Sending]) -> WaitSteps[None]:
        """Commit, or roll back if one of the `unobserved` sends failed. The application has not seen the outcome of those sends."""
        for sending in unobserved:
            if sending.fate is not SendFate.CONFIRMED:
                yield from self._core.transaction.rollback_in_steps()
                raise TransactionRolledBackError(f"a send of this transaction failed: {sending._error}") from sending._error
        yield from self._core.transaction.commit_in_steps()

    # -- closing ----------------------------------------------------------------------------------------------------

    async def close(self, timeout: Timeout = PER_CALL) -> None:
        """Close the session and its consumers, requeue unacknowledged messages and roll back uncommitted work. Idempotent.

        Waits for pending sends first.

        Args:
            timeout: Seconds to wait; None waits forever.

        Raises:
            CloseTimeout: The timeout expired. Nothing is lost; call `close` again.
        """
        await self._close(timeout, failed=False)

    async def _close(self, timeout: Timeout, *, failed: bool) -> None:
        closing = OrderlyClose(self._state.calls, timeout)
        self._state.begin_close(closing, failed=failed)
        await closing.run(self._core.close)

    async def __aenter__(self) -> Session:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._close(PER_CALL, failed=error is not None)

    def __repr__(self) -> str:
        return repr(self._core)
