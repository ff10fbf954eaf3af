"""Counts the work of a command that changes messages, so that it can say what is done and what is unknown after a lost reply."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from jmsclient.errors import ConnectionLostError, HistoryUnavailableError, JmsClientError, RequestTimeoutError
from jmsclient.operations.action_results import result_of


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
        """Record the result of some messages, which is either done or refused."""
        self._unfinished -= count
        self._done += count if is_done else 0

    @contextmanager
    def explaining(self) -> Iterator[None]:
        """Add `describe` to an error that leaves the result unknown."""
        try:
            yield
        except JmsClientError as error:
            if result_of(error).kind != "unknown":
                raise
            error_class = type(error) if isinstance(error, HistoryUnavailableError | RequestTimeoutError) else ConnectionLostError
            raise error_class(f"{error}; {self.describe()}") from error

    def describe(self) -> str:
        """Return what is done, what is unknown, and how to finish."""
        done = f"{self._verb}: {self._done:,}"
        unknown = f", and unknown: {self._unfinished:,}" if self._unfinished else ""
        # A command refuses ids that are no longer on the queue.
        selection = " with the ids that are still listed" if self._has_ids and (self._done or self._unfinished) else ""
        warning = ", which may requeue a message twice" if self._may_repeat and self._unfinished else ""
        return f"{done}{unknown}; to finish, run the command again{selection}{warning}"
