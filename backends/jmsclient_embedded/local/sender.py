"""Implements the transport contract's sender: assigns message ids, applies overrides and prepares store rows. Thread-safe."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from typing import TYPE_CHECKING

from jmsclient.concurrency.waits import WaitSteps, run_blocking, steps_of
from jmsclient.destination import Destination, Topic, display_name
from jmsclient.errors import RequestTimeoutError, ResourceAllocationError, SendError, StoreError
from jmsclient.message import PlainContent, Texts
from jmsclient.transport.contract import Receipt, Sender
from jmsclient_embedded.broker.admission import OngoingSend
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.store.rows import columns, text_columns

if TYPE_CHECKING:
    from jmsclient_embedded.local.session import EmbeddedSession


class EmbeddedSender(Sender):
    """A sender to one destination."""

    def __init__(self, session: EmbeddedSession, destination: Destination) -> None:
        self._session = session
        self._broker = session.broker
        self._destination = destination
        self._name = destination.name
        self._is_topic = isinstance(destination, Topic)
        self._may_use_fast_path = not self._is_topic and session.broker_session.transaction is None

    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> list[Receipt]:
        self._session.check_open()
        broker = self._broker
        if type(messages) is Texts:  # a `Texts` batch already has ids, and iterating over it would create an object per message
            persistent = messages.persistent
        else:
            persistent = broker.store is not None and any(message.persistent for message in messages)
            for message in messages:
                if message.message_id is None:
                    ensure_message_id(message)
        # A message has `message_id`, so it serves as its own receipt.
        receipts: list[Receipt] = messages  # type: ignore[assignment]
        if self._may_use_fast_path:
            dispatch_queue = broker.dispatcher.queues.get(self._name)
            stored = persistent and broker.store is not None
            if dispatch_queue is not None and dispatch_queue.is_plain and not stored and broker.put(dispatch_queue, messages):
                return receipts
        ids = messages.ids if type(messages) is Texts else [receipt.message_id for receipt in receipts]
        run_blocking(self._send(messages, ids, persistent, room_deadline, confirm_timeout))
        return receipts

    @steps_of(send)
    def _send_in_steps(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> WaitSteps[Sequence[PlainContent]]:
        """Send like `send`, but skip the fast path, because that path can block if the broker has a backlog."""
        self._session.check_open()
        if type(messages) is Texts:
            ids = messages.ids
            persistent = messages.persistent
        else:
            ids = [*map(ensure_message_id, messages)]
            persistent = any(message.persistent for message in messages)
        yield from self._send(messages, ids, persistent, room_deadline, confirm_timeout)
        return messages

    def _send(
        self,
        messages: Sequence[PlainContent],
        ids: list[str],
        persistent: bool,
        room_deadline: float | None,
        confirm_timeout: float | None,
    ) -> WaitSteps[None]:
        broker = self._broker
        settings = self._settings()
        if settings.overrides:
            wall = broker.clock.wall()
            for message in messages:
                apply_overrides(message, settings, wall)
            persistent = any(message.persistent for message in messages)
        rows = None
        if broker.store is not None and persistent:
            rows = text_columns(messages) if type(messages) is Texts else columns(messages)
        address = self._destination.address
        try:
            send = yield from broker.send(
                lambda: broker.catalogue.route(self._destination),
                messages,
                rows,
                self._session.broker_session,
                room_deadline=room_deadline,
                confirm_timeout=confirm_timeout,
            )
        except RequestTimeoutError as error:
            raise SendError(f"{display_name(address)}: no confirmation within {confirm_timeout} s", in_doubt=ids) from error
        self._raise_if_incomplete(send, ids)

    def check(self, messages: Sequence[PlainContent]) -> None:
        broker = self._broker
        route = broker.topics.topics.get(self._name) if self._is_topic else broker.dispatcher.queues.get(self._name)
        if route is not None and (quota := route.quota) is not None:
            broker.admission.check_size(route, quota, messages)

    def _settings(self) -> QueueSettings:
        """Return the destination's settings without taking the lock. A concurrent change applies from the next send on."""
        broker = self._broker
        route = broker.topics.topics.get(self._name) if self._is_topic else broker.dispatcher.queues.get(self._name)
        return broker.dispatcher.defaults if route is None else route.settings

    def _raise_if_incomplete(self, send: OngoingSend, ids: list[str]) -> None:
        address = self._destination.address
        entered = send.entered
        error = send.error
        if isinstance(error, StoreError):
            raise SendError(f"{display_name(address)}: {error}", confirmed=ids[: send.stored], unsent=ids[send.stored :]) from error
        if entered == len(ids) and error is None:
            return
        if error is None:
            error = ResourceAllocationError(f"{display_name(address)}: the quota was still full after the send timeout")
        if entered:
            raise SendError(f"{display_name(address)}: {error}", confirmed=ids[:entered], unsent=ids[entered:]) from error
        raise error


def ensure_message_id(message: PlainContent) -> str:
    """Return the message's id, assigning a new id first if it has none."""
    if message.message_id is None:
        message.message_id = f"ID:{uuid.uuid4().hex}"
    return message.message_id


def apply_overrides(message: PlainContent, settings: QueueSettings, wall: float) -> None:
    """Apply a destination's overrides to a message in place. `wall` is the time of sending.

    The broker owns the message once it is sent, so no copy is needed.
    """
    if settings.time_to_deliver_override >= 0:
        delay = settings.time_to_deliver_override
        message.delivery_time = wall + delay if delay else None
    if settings.time_to_live_override >= 0:
        time_to_live = settings.time_to_live_override
        message.expiration = wall + time_to_live if time_to_live else None
    if settings.priority_override >= 0:
        message.priority = settings.priority_override
    if settings.delivery_mode_override is not None:
        message.persistent = settings.delivery_mode_override == "persistent"
