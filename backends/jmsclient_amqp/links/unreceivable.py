"""Handles deliveries that no consumer can receive: messages over `max_message_bytes`, and bytes that are not an AMQP message.

A broker without a dead letter queue deletes a rejected message. Such a delivery is therefore rejected only if a dead letter queue
is known to exist. Otherwise it stays unsettled until its link closes, which keeps it on the broker and lets later messages pass
(IF-19).
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError, MessageFormatError, describe_error, printable
from jmsclient.events import emit
from jmsclient.transport.contract import Outcome, ReceiverSpec, Verb
from jmsclient_amqp.codec.content import as_message_id
from jmsclient_amqp.codec.sections import HEADER, PROPERTIES
from jmsclient_amqp.connection.context import AmqpContext
from jmsclient_amqp.engine.delivery_states import RELEASE
from jmsclient_amqp.engine.receiving import OversizedDelivery, ReceivingLink
from jmsclient_amqp.engine.states import OPEN
from jmsclient_amqp.links.outcomes import state_of
from jmsclient_amqp.primitives import read, skip


class _Delivery(NamedTuple):
    reason: str
    message_id: str | None
    persistent: bool


class UnreceivableDeliveries:
    """The unreceivable deliveries of one link. Use it on the I/O thread. `schedule` posts a call to that thread."""

    def __init__(
        self, context: AmqpContext, link: ReceivingLink, spec: ReceiverSpec, address: str, schedule: Callable[..., None]
    ) -> None:
        self._context = context
        self._link = link
        self._spec = spec
        self._address = address
        self._schedule = schedule
        # The deliveries that wait for the lookup of the dead letter queue, by delivery number.
        self._pending: dict[int, _Delivery] = {}
        self._left_on_queue: list[int] = []

    def add_oversized(self, delivery: OversizedDelivery) -> None:
        """Log a message over the size limit, and reject it if the broker has a dead letter queue for it."""
        limit = self._context.engine.max_message
        problem = f"has {delivery.size} bytes, over the limit of {limit}; raise max_message_bytes in the broker URL to receive it"
        text = self._add(delivery.number, delivery.start, problem, settled=delivery.settled)
        emit("amqp", "oversized", text, level=logging.WARNING, destination=self._spec.destination.address, size=delivery.size)

    def add_undecodable(self, number: int, raw: bytes, error: MessageFormatError, *, settled: bool) -> None:
        """Log a delivery that is not valid AMQP, and reject it if the broker has a dead letter queue for it."""
        problem = f"is not valid AMQP ({describe_error(error, 200)}); fix its sender and remove it with the broker's tools"
        text = self._add(number, raw, problem, settled=settled)
        emit("amqp", "undecodable", text, level=logging.WARNING, destination=self._spec.destination.address)

    def release(self) -> None:
        """Return the unsettled deliveries to the broker, because the link is about to close."""
        # ActiveMQ Classic (`keeps_returned`) increments the delivery count for a release. Send no release to it, because the detach
        # requeues the messages without incrementing the count.
        if not self._context.product.keeps_returned:
            self._link.settle([*self._left_on_queue, *self._pending], RELEASE)
        self.clear()

    def release_expired(self, numbers: range) -> None:
        """Settle the deliveries in `numbers`, which the broker has requeued after its consumer timeout."""
        self._link.settle([number for number in self._left_on_queue if number in numbers], RELEASE)
        self._left_on_queue = [number for number in self._left_on_queue if number not in numbers]

    def clear(self) -> None:
        """Forget the deliveries, because the broker has requeued them."""
        self._pending.clear()
        self._left_on_queue.clear()
        self._context.unreceivable.pop(self, None)

    def _add(self, number: int, start: bytes, problem: str, *, settled: bool) -> str:
        """Register a delivery, and return the text for its log line."""
        message_id, persistent = _identify(start)
        reason = f"message {message_id or '(no readable id)'} on {display_name(self._spec.destination)} {problem}"
        if self._spec.kind == "browse":
            return f"{reason}. The browser skips it"
        if settled:
            return f"{reason}. It is lost: the broker sent it already acknowledged"
        if not self._pending:
            threading.Thread(target=self._find_dead_letter_queue, name="jmsclient-dead-letter-lookup", daemon=True).start()
        self._pending[number] = _Delivery(reason, message_id, persistent)
        return reason

    def _find_dead_letter_queue(self) -> None:
        """Find the dead letter queue. The lookup runs on its own thread, because it waits for the I/O thread."""
        queue = None
        try:
            with suppress(JmsClientError):  # the user may lack the permission for the query
                queue = self._context.dead_letter_queue(self._spec, self._address)
        finally:
            self._schedule(self._reject_or_keep, queue)

    def _reject_or_keep(self, queue: str | None, _: object) -> None:
        pending, self._pending = self._pending, {}
        if self._link.local_state is not OPEN:
            return
        product = self._context.product
        address = self._spec.destination.address
        for number, (reason, message_id, persistent) in pending.items():
            if queue is not None and (persistent or product.dead_letters_non_persistent):
                self._link.settle([number], state_of(Outcome(verb=Verb.DEAD_LETTER, reason=reason), product))
                text = f"{reason}. It was rejected, and the broker moves it to {queue}"
                emit("amqp", "set_aside", text, level=logging.WARNING, destination=address, message_id=message_id)
            else:
                self._left_on_queue.append(number)
                self._context.unreceivable.setdefault(self, reason)
                text = f"{reason}. It stays on its queue, because no dead letter queue is known to take it"
                emit("amqp", "left_on_queue", text, level=logging.ERROR, destination=address, message_id=message_id)


def _identify(start: bytes) -> tuple[str | None, bool]:
    """Read the message id and the durable flag from the first bytes of a message, as far as they are intact."""
    persistent = False
    offset = 0
    with suppress(MessageFormatError, IndexError):
        for _ in range(HEADER, PROPERTIES + 1):
            code, offset = read(start, offset + 1)
            if code in (HEADER, PROPERTIES) and isinstance(fields := read(start, offset)[0], list) and fields:
                if code == PROPERTIES:
                    return printable(as_message_id(fields[0]) or "", 200) or None, persistent
                persistent = fields[0] is True
            offset = skip(start, offset)
    return None, persistent
