"""Counts the work of a command that retries or drops dead letters, so that it can describe its state after a lost connection."""

from __future__ import annotations


class RepairTally:
    """The finished and the unfinished messages of one command. `verb` is the past participle of its action."""

    def __init__(self, verb: str, *, has_ids: bool) -> None:
        self._verb = verb
        self._has_ids = has_ids
        self._done = 0
        self._unfinished = 0
        self._may_repeat = False

    def begin(self, count: int, *, may_repeat: bool = False) -> None:
        """Record that work on these messages starts. `may_repeat` is whether a second run can send one of them again."""
        self._unfinished, self._may_repeat = count, may_repeat

    def record(self, count: int, *, is_done: bool = True) -> None:
        """Record the result of some messages, which have either left the queue or remain on it."""
        self._unfinished -= count
        self._done += count if is_done else 0

    def describe(self) -> str:
        """Return what is done, what is unknown, and how to finish."""
        done = f"{self._verb}: {self._done:,}"
        unknown = f", and unknown: {self._unfinished:,}" if self._unfinished else ""
        # A command refuses ids that are no longer on the queue.
        selection = " with the ids that are still listed" if self._has_ids and (self._done or self._unfinished) else ""
        warning = ", which may requeue a message twice" if self._may_repeat and self._unfinished else ""
        return f"{done}{unknown}; to finish, run the command again{selection}{warning}"
