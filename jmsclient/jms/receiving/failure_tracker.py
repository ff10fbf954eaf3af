"""Counts message failures to compute redelivery delays and to decide which failures to log.

Not every broker counts deliveries, so the tracker keeps its own counts for the last thousand failed messages. An error is
identified by its type and the line that raised it, and is logged once however long it persists. It is logged again only if a
message has succeeded in between and another message then fails. This module does no I/O. Rules IF-11, IF-12.
"""

from __future__ import annotations

from dataclasses import dataclass
from types import TracebackType

from cachetools import LRUCache

from jmsclient.concurrency.backoff import backoff_delay
from jmsclient.transport.brokers.origin import first_id
from jmsclient.transport.contract import Arrival

INITIAL_REDELIVERY_DELAY = 0.1
"""Seconds before a message is redelivered after its second failure. Each further failure doubles the delay."""
MAX_REDELIVERY_DELAY = 10.0
MAX_TRACKED_MESSAGES = 1000
_ErrorKey = tuple[type[BaseException], str, int]


@dataclass(frozen=True, slots=True)
class Failure:
    """The decision on how to handle one failure.

    Attributes:
        delay: Seconds before the message may be redelivered.
        is_new: Whether the error is new and should be logged.
        with_traceback: Whether the log entry should include the traceback.
    """

    delay: float
    is_new: bool
    with_traceback: bool


class FailureTracker:
    """Counts the failures of one consumer or trigger, by message and by error."""

    __slots__ = ("_errors_with_traceback", "_failure_counts", "ongoing_errors")

    def __init__(self) -> None:
        self.ongoing_errors: set[_ErrorKey] = set()
        """The errors that were reported since the last success. The caller clears this set when a message succeeds."""
        self._failure_counts: LRUCache[str, int] = LRUCache(MAX_TRACKED_MESSAGES)
        self._errors_with_traceback: set[_ErrorKey] = set()

    def record(self, arrival: Arrival, error: BaseException) -> Failure:
        """Count a failure of a message, and return its redelivery delay and how to log it."""
        message_id = first_id(arrival.content)
        earlier_failures = arrival.delivery_count - 1 if message_id is None else self._failure_counts.get(message_id, 0)
        if message_id is not None:
            self._failure_counts[message_id] = earlier_failures + 1
        error_key = (type(error), *_raise_location(error.__traceback__))
        is_new = earlier_failures <= 0 and error_key not in self.ongoing_errors
        with_traceback = is_new and error_key not in self._errors_with_traceback
        if is_new:
            self.ongoing_errors.add(error_key)
            self._errors_with_traceback.add(error_key)
        return Failure(delay_after_failures(max(earlier_failures + 1, arrival.delivery_count)), is_new, with_traceback)


def delay_after_failures(failures: int) -> float:
    """Return the redelivery delay in seconds for a message that has failed `failures` times. The first failure has no delay."""
    return 0.0 if failures < 2 else backoff_delay(failures - 1, INITIAL_REDELIVERY_DELAY, MAX_REDELIVERY_DELAY)


def _raise_location(trace: TracebackType | None) -> tuple[str, int]:
    """Return the file and line at which an exception was raised."""
    if trace is None:
        return "", 0
    while trace.tb_next is not None:
        trace = trace.tb_next
    return trace.tb_frame.f_code.co_filename, trace.tb_lineno
