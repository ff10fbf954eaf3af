"""What may be said and heard when: one table for connections, sessions and links.

A connection, a session and a link have two sides, ours and the peer's, and each side goes one way: fresh, open, closed. The states
that the specification names are the pairs of the two: OPEN_SENT is (open, fresh), DISCARDING is (closed, open). What the peer sends
does one of three things to its side, whatever the frame is called: it opens it (open, begin, attach), it closes it (close, end,
detach), or it happens within. Pure. Source: AMQP 1.0 sections 2.4.6, 2.5.5 and 2.6.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import Any, Final


class EndpointState(IntEnum):
    """How far one side is."""

    FRESH = 0
    OPEN = 1
    CLOSED = 2


class FrameRole(IntEnum):
    """What a frame does to the side that sends it."""

    OPENS = 0
    WITHIN = 1
    CLOSES = 2


class Verdict(Enum):
    """What to do with a frame of the peer's."""

    PROCESS = "process"
    DISCARD = "discard"
    """The peer sent it before it knew that we have closed our side."""
    ILLEGAL = "illegal"


FRESH, OPEN, CLOSED = EndpointState
PROCESS, DISCARD, ILLEGAL = Verdict

VERDICTS: Final[dict[tuple[EndpointState, EndpointState], tuple[Verdict, Verdict, Verdict]]] = {
    # ours, the peer's:  opens, within, closes
    (FRESH, FRESH): (PROCESS, ILLEGAL, PROCESS),
    (FRESH, OPEN): (ILLEGAL, PROCESS, PROCESS),
    (FRESH, CLOSED): (ILLEGAL, DISCARD, DISCARD),
    (OPEN, FRESH): (PROCESS, ILLEGAL, PROCESS),
    (OPEN, OPEN): (ILLEGAL, PROCESS, PROCESS),
    (OPEN, CLOSED): (ILLEGAL, DISCARD, DISCARD),
    (CLOSED, FRESH): (PROCESS, ILLEGAL, PROCESS),
    (CLOSED, OPEN): (ILLEGAL, DISCARD, PROCESS),
    (CLOSED, CLOSED): (ILLEGAL, DISCARD, DISCARD),
}
"""A close is heard even from a peer that never opened: its reason is worth more than a complaint about its manners."""
NEXT_STATE: Final = {FrameRole.OPENS: OPEN, FrameRole.CLOSES: CLOSED}


class AmqpEndpoint:
    """What a connection, a session and a link have in common: their two sides."""

    local_state = FRESH
    remote_state = FRESH
    failed = False
    """The engine closed it because the peer broke its rules, and does not wait for the peer to agree."""
    owner: Any = None
    """Whoever is to hear of its events; for the use of whoever drives the engine."""

    def advance_remote(self, role: FrameRole) -> Verdict:
        """The verdict on a frame of the peer's. One that is taken moves the peer's side."""
        verdict = VERDICTS[self.local_state, self.remote_state][role]
        if verdict is PROCESS and role is not FrameRole.WITHIN:
            self.remote_state = NEXT_STATE[role]
        return verdict

    def advance_local(self, role: FrameRole) -> bool:
        """Move our side; False where it is there already, so that nothing is to be sent."""
        next_state = NEXT_STATE[role]
        if self.local_state >= next_state or (role is FrameRole.CLOSES and self.local_state is FRESH):
            return False
        self.local_state = next_state
        return True

    @property
    def remote_open(self) -> bool:
        """The peer has opened the connection, session or link, or answered our opening."""
        return self.remote_state is not FRESH

    @property
    def remote_closed(self) -> bool:
        """The peer has closed the connection, session or link, or broke the rules: it is over."""
        return self.remote_state is CLOSED or self.failed

    @property
    def fully_closed(self) -> bool:
        """Both sides are closed."""
        return self.local_state is CLOSED and self.remote_state is CLOSED
