"""Stores a subscription's position in a stream, with a lease that admits one consumer at a time.

The position is the `reason` of an ordinary entry in the state `retrying`, so every history supports it. One `Release` command both
saves the position and renews the lease, and the entry's token keeps a former consumer from overwriting its successor's position.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from jmsclient.history.commands import Abandon, Claim, Command, Entry, Release, Reply, State
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.ids import stored_id
from jmsclient.history.owner import is_dead
from jmsclient.history.tokens import new_token

SOURCE = "position"
"""The id source of a position's entry, which separates it from the entries of messages."""
POSITION_TTL = 50 * 365 * 86400.0
"""The seconds for which a position is kept. It must outlive any downtime, so it does not depend on `history_ttl`."""


class PositionLease:
    """One consumer's access to a stored position. Its methods raise HistoryUnavailableError, and may then be repeated."""

    def __init__(self, history: DocumentHistory, subscription: str, stream: str, *, owner: str, seconds: float) -> None:
        self.seconds = seconds
        self.holder: str | None = None
        """The consumer that held the lease when `acquire` last failed."""
        self._is_cautious = False  # whether the history found no position, and has ever lost data
        self._history = history
        self._key: dict[str, Any] = {"trigger": subscription, "id": stored_id(stream), "source": SOURCE}
        self._owner = owner
        self._token = new_token()

    def acquire(self) -> str | None:
        """Take the lease and return the position, which is empty if none was saved. Return None if another consumer holds it."""
        reply = self._claim()
        if not reply.done and reply.entry is not None and self._evict(reply.entry):
            reply = self._claim()
        if not reply.done:
            self.holder = reply.entry.owner if reply.entry else None
            return None
        stored = (reply.entry and reply.entry.reason) or ""
        self._is_cautious = reply.cautious and not stored
        return stored

    def may_have_lost_position(self, seconds: float) -> bool:
        """Return whether `acquire` found no position, and the history has lost data within the last `seconds`."""
        if not self._is_cautious:
            return False
        claim = Claim(**self._key, token=self._token, history_ttl=max(seconds, self.seconds), lease=self.seconds, owner=self._owner)
        return self._history.exchange([claim])[0].cautious

    def save(self, position: str, first: Sequence[Command] = ()) -> bool:
        """Run the commands `first`, save the position and renew the lease. Return False if another consumer has the lease."""
        return self._run(Release, self._token, first, to=State.RETRYING, lease=self.seconds, reason=position).done

    def release(self, position: str) -> None:
        """Save the position and end the lease, unless another consumer has taken it."""
        self._run(Release, self._token, to=State.RETRYING, reason=position)

    def _claim(self) -> Reply:
        return self._run(Claim, self._token, lease=self.seconds, owner=self._owner)

    def _evict(self, entry: Entry) -> bool:
        """End the lease of a holder that has died. Return whether the entry can now be claimed."""
        if entry.lease_alive and not is_dead(entry.owner):
            return False
        if entry.state is State.PROCESSING:
            # The holder has saved nothing since its claim. Undo that claim, which restores the entry with the position.
            return self._run(Release, entry.token).done
        return self._run(Abandon, entry.token, lease=0.0).done

    def _run(self, command: type[Command], token: str, first: Sequence[Command] = (), **fields: Any) -> Reply:
        return self._history.exchange([*first, command(**self._key, token=token, history_ttl=POSITION_TTL, **fields)])[-1]
