"""Checks that a queue's bare name leads somewhere, because Artemis discards the send if the queue's address has another name.

Only a management request can tell, because a link to `NAME::NAME` could create a queue that takes half of an address's messages.
The request overlaps the sender's attach, and the process remembers its result, so that a short connection does not repeat it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from jmsclient.destination import Destination
from jmsclient.transport.brokers.artemis_queues import is_on_other_address, unrouted_name_error
from jmsclient_amqp.administration.artemis.control import ArtemisControl
from jmsclient_amqp.administration.artemis.routing import find_queue
from jmsclient_amqp.connection.context import AmqpContext

LOOKUP_TIMEOUT: Final = 10.0
"""Seconds for which a new sender waits for the answer, before it sends without the check."""
RECHECK_INTERVAL: Final = 600.0
_MAX_REMEMBERED: Final = 4096
_checked_at: dict[tuple[str, str | None, str], float] = {}
"""The time of each name's last check, by broker, user and name."""


class BareNameCheck:
    """The check of one sender's queue."""

    def __init__(self, context: AmqpContext, destination: Destination) -> None:
        self._clock = context.clock
        self._destination = destination
        self._key = (context.settings.peer, context.settings.username, destination.name)
        checked_at = _checked_at.get(self._key)
        is_recent = checked_at is not None and self._clock.monotonic() - checked_at < RECHECK_INTERVAL
        self.is_due = context.settings.check_addresses and not is_recent
        self._wait_for_bindings: Callable[[float | None], list[str]] | None = None

    def begin(self, control: ArtemisControl) -> None:
        """Ask for the queues and diverts of the address, which must exist by now."""
        self._wait_for_bindings = control.begin_read(f"address.{self._destination.name}", "bindingNames")

    def finish(self, control: ArtemisControl) -> None:
        """Raise NotAQueueError if the address has neither, and the queue of its name belongs to another address."""
        if self._wait_for_bindings is None or self._wait_for_bindings(self._clock.deadline(LOOKUP_TIMEOUT)):
            return
        queue = find_queue(control, self._destination.name)
        if queue is not None and is_on_other_address(self._destination, queue):
            raise unrouted_name_error(self._destination, queue)

    def remember(self) -> None:
        """Record that the name has passed, or that this user cannot check it."""
        if len(_checked_at) >= _MAX_REMEMBERED:
            _checked_at.clear()
        _checked_at[self._key] = self._clock.monotonic()
