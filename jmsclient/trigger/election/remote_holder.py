"""Finds out whether a holder whose URL shares no server with a standby's URL consumes the standby's queue.

Not every broker has a unique id, so the standby assumes one broker until its queue proves to be unconsumed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from jmsclient.clock import Clock
from jmsclient.errors import JmsClientError
from jmsclient.trigger.election import rules
from jmsclient.trigger.election.source import SourceInspector


class RemoteHolder:
    """A standby's observations of one consumer of the holder. `browse_head` raises JmsClientError."""

    def __init__(self, source: SourceInspector, browse_head: Callable[[], int | None], window: int, clock: Clock) -> None:
        self.vacancy: rules.Vacancy | None = None
        self._source = source
        self._browse_head = browse_head
        self._window = window
        self._clock = clock
        self._vacant_since = 0.0

    def is_on_other_broker(self, watch: rules.Watch) -> bool:
        """Look at the queue, and return whether the standby should elect a replica without this holder.

        A stalled holder proves nothing, and may stay stalled. So the standby waits only for a time, unless it counts a consumer.
        """
        before = self.vacancy
        consumers = self._source.count_consumers()
        self.vacancy = vacancy = self._check_vacancy(watch, consumers) if watch.silence < rules.SILENCE else None
        if vacancy is None:
            return False
        now = self._clock.monotonic()
        if before is None or before.head != vacancy.head:
            self._vacant_since = now
        may_be_unconsumed = consumers == 0 or not self._source.is_counted
        return rules.is_on_other_broker(vacancy, now) or (may_be_unconsumed and now - self._vacant_since >= rules.UNCOUNTED_TIMEOUT)

    def _check_vacancy(self, watch: rules.Watch, consumers: int | None) -> rules.Vacancy | None:
        """Browse unless the queue has no consumer, because a counted one may be another program's."""
        assert watch.lease is not None
        is_consuming = rules.is_consuming(watch)
        if consumers == 0:
            return None if self._source.is_count_doubtful else self._after_empty_count(is_consuming)
        if not self._source.has_browser:
            return None
        with suppress(JmsClientError):
            lease = replace(watch.lease, awaits_messages=watch.lease.awaits_messages and is_consuming)
            return rules.after_browse(self.vacancy, self._browse_head(), lease, self._window, self._clock.monotonic())
        return None

    def _after_empty_count(self, is_consuming: bool) -> rules.Vacancy:
        vacancy = self.vacancy
        if vacancy is not None and vacancy.head is None and vacancy.is_evident == is_consuming:
            return vacancy
        return rules.Vacancy(self._clock.monotonic(), is_evident=is_consuming)
