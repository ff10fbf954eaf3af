"""Grants credit on a receiver's link, and holds it back while the broker cannot use it safely. Runs on the I/O thread."""

from __future__ import annotations

from jmsclient_amqp.connection.context import AmqpContext
from jmsclient_amqp.links.receiver_link import Phase, ReceiverLink


class LinkCredit:
    """Grants the credit of one receiver, and tracks the credit that has not been sent to the broker yet."""

    def __init__(self, context: AmqpContext, link: ReceiverLink) -> None:
        self.pending = 0
        """The credit that is held back."""
        self.needs_barrier = False
        """Whether new credit must wait for a round trip, because the broker requeues released messages asynchronously.

        Without the wait, later messages would overtake the released messages.
        """
        self.awaits_barrier = False
        """Whether credit is being held back until the broker has requeued the released messages."""
        self._context = context
        self._link = link

    def grant(self, count: int) -> None:
        """Add credit, now or as soon as that is safe."""
        if self.awaits_barrier:
            self.pending += count
        elif self.needs_barrier:
            self.needs_barrier, self.awaits_barrier = False, True
            self.pending += count
            self._context.sessions.after_round_trip(self._on_barrier)
        elif self._context.product.forgets_what_it_sent and self._link.endpoint.credit:
            # This broker miscounts credit that is granted while messages are in transit, so wait until the earlier credit is used
            # up.
            self.pending += count
        else:
            self._link.endpoint.grant(count)

    def flush(self) -> None:
        """Send the pending credit if the link is open."""
        if self.pending and self._link.phase is Phase.OPEN:
            count, self.pending = self.pending, 0
            self._link.endpoint.grant(count)

    def withdraw(self) -> int:
        """Cancel the pending credit and the unused credit of the link. Return the total amount."""
        count, self.pending = self.pending, 0
        return count + self._link.endpoint.withdraw()

    def _on_barrier(self) -> None:
        self.awaits_barrier = False
        self.flush()
