"""Detects that a history's database server has failed over or was restored, and may have lost entries (TR-53).

There are two kinds of evidence. Any process can compare the server with the history's stored mark (`marks.py`). A process that was
running at the time also checks that its latest completions still exist. That detects a copied data directory and
a stale mark.
"""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

from jmsclient.clock import monotonic
from jmsclient.errors import HistoryUnavailableError
from jmsclient.events import emit
from jmsclient.history.commands import Command, Complete, Reply, State
from jmsclient.history.entries import depends_on_loss
from jmsclient.history.failures import driver_error, sqlstate
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import Driver, Transaction
from jmsclient.history.sql.marks import ServerMark, ServerState, write_mark
from jmsclient.history.sql.rows import Key
from jmsclient.history.suggestions import trust_command

CHECK_INTERVAL = 1.0
UNSUPPORTED_CHECK_INTERVAL = 60.0
LOSS_REPORT_PERIOD = 86400.0
"""The seconds after a loss during which a starting process still reports it. This equals the default `history_ttl`."""
_UNSUPPORTED_SQLSTATES = ("0A", "42", "55000", "XX")
"""SQLSTATE prefixes with which a server refuses a feature, a function or a privilege."""
_Completions = dict[Key, tuple[str, float]]
"""Committed completions, each with its token and the monotonic time until which its entry must exist."""


class _Observation(NamedTuple):
    """The server's time and state, and the mark that applies. `is_stored` is False if that mark has not been written yet."""

    now: float
    server: ServerState
    mark: ServerMark
    is_stored: bool


class FailoverDetector:
    """Records and reports the data losses of one history. Thread-safe.

    `transaction` lends a connection in a new transaction, and `display_name` returns the history's name for events.
    """

    def __init__(self, namespace: str, transaction: Transaction, display_name: Callable[[], str]) -> None:
        self.enabled = False
        """Whether the database is known to be a server."""
        self.lost_at: float | None = None
        """The time of the latest data loss, or None if a check is pending."""
        self._namespace = namespace
        self._transaction = transaction
        self._display_name = display_name
        # This lock is held for a whole check. Only checks change the fields below, except `_latest_completions` and
        # `_next_check_at`.
        self._check_lock = threading.Lock()
        self._supported = True
        self._last_observation: _Observation | None = None
        self._cautious_since = -math.inf  # the monotonic time of the latest data loss
        self._completions_to_verify: _Completions = {}
        self._latest_completions: _Completions = {}
        self._next_check_at = -math.inf

    @property
    def known_loss_age(self) -> float:
        """The result of `since_loss` as of the last check."""
        return monotonic() - self._cautious_since

    def watch(self) -> None:
        """Check the server if that is due and no other thread is doing it. Raises HistoryUnavailableError."""
        if self.enabled and monotonic() >= self._next_check_at and self._check_lock.acquire(blocking=False):
            try:
                self._check(trust=False)
            finally:
                self._check_lock.release()

    def trust(self) -> bool:
        """Declare that no entries are missing, and return whether a data loss had been recorded. Raises HistoryUnavailableError."""
        with self._check_lock:
            return self.enabled and self._check(trust=True)

    def since_loss(self, driver: Driver, commands: Sequence[Command]) -> float:
        """Return the seconds since the latest data loss, or infinity if there was none or `trust` has dismissed it.

        If a claim depends on the result, query the server in the claim's own transaction. No failover can then happen between
        the check and the claim.
        """
        depends = any(map(depends_on_loss, commands))
        if not (depends and self.enabled and self._supported) or (observation := self._inspect(driver)) is None:
            return self.known_loss_age
        if observation.mark.lost_at != self.lost_at:
            self.lost_at, self._next_check_at = None, -math.inf
        return math.inf if observation.mark.trusted else observation.now - observation.mark.lost_at

    def record_batch(self, commands: Sequence[Command], replies: Sequence[Reply]) -> None:
        """Remember the last successful completion among these committed commands. If its entry disappears, data was lost."""
        for command, reply in zip(reversed(commands), reversed(replies), strict=True):
            if isinstance(command, Complete) and reply.done:
                return self.record_completion(command)
        return None

    def record_completion(self, completion: Complete | None) -> None:
        """Remember a committed completion. If its entry disappears before it expires, data was lost."""
        if completion is not None:
            key = (self._namespace, completion.trigger, completion.source, completion.id)
            self._latest_completions = {key: (completion.token, monotonic() + 0.9 * completion.history_ttl)}

    def _check(self, *, trust: bool) -> bool:
        """Update the stored mark and report any new data loss. Return whether a data loss was on record and not yet dismissed."""
        # Save the most recent completions first. If this check fails, the next check needs them, but completions on
        # a new server may have replaced them by then.
        latest = self._latest_completions
        self._completions_to_verify = self._completions_to_verify | latest
        try:
            with self._transaction() as driver:
                observation, was_cautious = self._update(driver, trust=trust)
        except HistoryUnavailableError as error:
            if trust or not _is_unsupported(error):
                raise
            self._report_unsupported(error)
            self._completions_to_verify, self._next_check_at = latest, monotonic() + UNSUPPORTED_CHECK_INTERVAL
            return False
        self._supported, self._next_check_at = True, monotonic() + CHECK_INTERVAL
        if observation is not None:
            self._completions_to_verify = latest
            self._apply_observation(observation)
        return was_cautious

    def _update(self, driver: Driver, *, trust: bool) -> tuple[_Observation | None, bool]:
        observation = self._inspect(driver)
        if observation is not None and (trust or not observation.is_stored):
            dialect_of(driver).lock_failover_marks(driver)
            # Another process may have written the mark while this process waited for the lock.
            observation = self._inspect(driver)
        if observation is None:
            if trust:
                raise HistoryUnavailableError(f"history {self._display_name()} is a read-only standby; connect to the primary")
            return None, False
        was_cautious = not observation.mark.trusted
        if trust and was_cautious:
            mark = replace(observation.mark, number=observation.mark.number + 1, trusted=True)
            observation = observation._replace(mark=mark, is_stored=False)
        if not observation.is_stored:
            write_mark(driver, observation.mark)
        return observation, was_cautious

    def _inspect(self, driver: Driver) -> _Observation | None:
        """Compare the server with the stored mark and with this process's own writes. Return None on a standby."""
        last = self._last_observation
        now, server, mark = dialect_of(driver).read_mark(driver)
        if server.timeline is None:
            return None
        outdated = _is_outdated(mark, server, last)
        backup_at = dialect_of(driver).read_backup_time(driver) if outdated else None
        previous = mark or (last and last.mark)
        cause = previous.loss_cause(server, backup_at) if previous else None
        if cause is None and _is_unexplained_change(mark, server, last) and self._has_lost_completion(driver):
            cause = "was restored or emptied"
        if mark is not None and cause is None and not outdated:
            return _Observation(now, server, mark, is_stored=True)
        mark = mark or ServerMark(number=0, server=server, written_at=now, backup_at=None)
        mark = replace(mark, number=mark.number + 1, server=server, written_at=now, backup_at=backup_at)
        if cause is not None:
            mark = replace(mark, lost_at=now, cause=cause, trusted=False)
        return _Observation(now, server, mark, is_stored=False)

    def _has_lost_completion(self, driver: Driver) -> bool:
        now = monotonic()
        completions = self._completions_to_verify | self._latest_completions
        tokens = {key: token for key, (token, valid_until) in completions.items() if now < valid_until}
        stored = dialect_of(driver).read(driver, list(tokens))
        return any(
            key not in stored or (stored[key].state, stored[key].token) == (State.PROCESSING, token)
            for key, token in tokens.items()
        )

    def _apply_observation(self, observation: _Observation) -> None:
        last = self._last_observation
        mark = observation.mark
        age = observation.now - observation.mark.lost_at
        is_new = age < LOSS_REPORT_PERIOD if last is None else mark.lost_at != last.mark.lost_at
        if is_new:  # the new loss explains any missing completion, so do not report it a second time
            self._completions_to_verify = self._latest_completions = {}
        self._cautious_since = -math.inf if mark.trusted else monotonic() - age
        self._last_observation, self.lost_at = observation, mark.lost_at
        if is_new and not mark.trusted:
            name = self._display_name()  # a URL, or the name of the history's class
            text = (
                f"history {name} {mark.cause}, and may have lost entries, "
                "parked messages and unsent outbox messages. "
                "Until history_ttl has passed, redelivered messages with no entry are In Doubt or go to the resolver, "
                "unless their handler takes a HistoryTransaction. "
                f"If nothing was lost, run {trust_command(name if ':' in name else None)}"
            )
            emit("history", "history_lost", text, level=logging.WARNING, history=self._display_name(), reason="changed")

    def _report_unsupported(self, error: HistoryUnavailableError) -> None:
        if self._supported:
            self._supported = False
            text = (
                f"history {self._display_name()}: a failover or restore that loses entries cannot be detected "
                f"({_first_line(error)}); "
                "the role needs SELECT and INSERT on jmsclient_clock, and also UPDATE on MySQL, "
                "or EXECUTE on the system information functions on PostgreSQL"
            )
            emit("history", "history_loss_undetectable", text, level=logging.WARNING, history=self._display_name())


def _is_outdated(mark: ServerMark | None, server: ServerState, last: _Observation | None) -> bool:
    """Return whether this process must write a new mark, because the stored one is missing or does not describe the server."""
    if mark is None:
        return True
    if mark.server == server:
        return False
    is_new_to_this_process = last is None or last.server != server
    # Processes may use different durability settings. The weakest setting wins, so that they do not keep overwriting each
    # other's marks.
    return is_new_to_this_process or server.durability < mark.server.durability


def _is_unexplained_change(mark: ServerMark | None, server: ServerState, last: _Observation | None) -> bool:
    """Return whether the server has changed since the last observation, and the stored mark records no newer data loss."""
    if last is None or last.server == server:
        return False
    return mark is None or mark.lost_at <= last.mark.lost_at


def _is_unsupported(error: HistoryUnavailableError) -> bool:
    """Return whether the server refused only the failover check, so that the history can continue without that check."""
    code = sqlstate(driver_error(error.__cause__ or error)) or ""
    return code.startswith(_UNSUPPORTED_SQLSTATES) and "jmsclient_entries" not in _first_line(error)


def _first_line(error: HistoryUnavailableError) -> str:
    return str(driver_error(error.__cause__ or error)).partition("\n")[0]
