"""The state machine that connections, sessions and links share (AMQP 1.0 sections 2.4.6, 2.5.5 and 2.6).

Each endpoint has a local and a remote state, and each state only moves forward: FRESH, OPEN, CLOSED. The states in the
specification are pairs of these. For example, OPEN_SENT is (OPEN, FRESH), and DISCARDING is (CLOSED, OPEN). Every frame either
opens its sender's side (open, begin, attach), closes it (close, end, detach), or is sent within the open endpoint.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import Any, Final


class EndpointState(IntEnum):
    """The state of one side of a connection, session or link. FRESH means not opened yet."""

    FRESH = 0
    OPEN = 1
    CLOSED = 2


class FrameRole(IntEnum):
    """The effect of a frame on its sender's state: it opens the endpoint, is sent within it, or closes it."""

    OPENS = 0
    WITHIN = 1
    CLOSES = 2


class Verdict(Enum):
    """The action to take for a received frame."""

    PROCESS = "process"
    DISCARD = "discard"
    """Ignore the frame, for example because the peer sent it before it learned that the local side had closed."""
    ILLEGAL = "illegal"


FRESH, OPEN, CLOSED = EndpointState
PROCESS, DISCARD, ILLEGAL = Verdict

VERDICTS: Final[dict[tuple[EndpointState, EndpointState], tuple[Verdict, Verdict, Verdict]]] = {
    # (local state, remote state): the verdicts for OPENS, WITHIN and CLOSES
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
"""The action to take for each kind of received frame, by local and remote state.

A closing frame is processed even if the peer never opened its side, because the frame carries the reason for the refusal.
"""
NEXT_STATE: Final = {FrameRole.OPENS: OPEN, FrameRole.CLOSES: CLOSED}


class AmqpEndpoint:
    """The base class of connections, sessions and links, which tracks the local and remote state."""

    local_state = FRESH
    remote_state = FRESH
    failed = False
    """Whether the engine closed the endpoint after a protocol violation, without waiting for the peer to close it too."""
    owner: Any = None
    """The object that handles this endpoint's events. The engine's user sets it, and the engine ignores it."""

    def advance_remote(self, role: FrameRole) -> Verdict:
        """Return the verdict for a received frame, and update the remote state if the frame is to be processed."""
        verdict = VERDICTS[self.local_state, self.remote_state][role]
        if verdict is PROCESS and role is not FrameRole.WITHIN:
            self.remote_state = NEXT_STATE[role]
        return verdict

    def advance_local(self, role: FrameRole) -> bool:
        """Update the local state for an opening or closing frame, and return whether that frame should be sent."""
        next_state = NEXT_STATE[role]
        if self.local_state >= next_state or (role is FrameRole.CLOSES and self.local_state is FRESH):
            return False
        self.local_state = next_state
        return True

    @property
    def remote_open(self) -> bool:
        """Whether the peer has sent its open, begin or attach frame, or has already closed its side."""
        return self.remote_state is not FRESH

    @property
    def remote_closed(self) -> bool:
        """Whether the peer has closed its side or has violated the protocol."""
        return self.remote_state is CLOSED or self.failed

    @property
    def fully_closed(self) -> bool:
        """Whether both sides are closed."""
        return self.local_state is CLOSED and self.remote_state is CLOSED
