"""How often messages failed here: how long each waits before it is tried again, and which failure is worth a line of log.

Pure. A provider's delivery count says how often a message was tried, if it counts at all; so this remembers the last thousand that
failed here. One fault is one line, however long it lasts: the same error, at the same place in the code, is news again when
something went well in between and another message fails. Rules IF-11, IF-12; `jmsclient.events`.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from types import TracebackType

from jmsclient.concurrency.backoff import backoff_delay
from jmsclient.transport.contract import Arrival

INITIAL_REDELIVERY_DELAY = 0.1
"""Seconds that a message waits after its second failure; after each further one twice as long."""
MAX_REDELIVERY_DELAY = 10.0
MAX_TRACKED_MESSAGES = 1000
_ErrorKey = tuple[type[BaseException], str, int]


@dataclass(frozen=True, slots=True)
class Failure:
    """One failure. `wait`: seconds before the message may be tried again; `news`: it is worth a line of log; `traced`: with a
    traceback."""

    delay: float
    is_new: bool
    with_traceback: bool


class FailureTracker:
    """Counts the failures of one consumer or trigger, by message and by error."""

    __slots__ = ("_errors_with_traceback", "_failure_counts", "ongoing_errors")

    def __init__(self) -> None:
        self.ongoing_errors: set[_ErrorKey] = set()
        """What messages failed with for the first time since something went well; whoever sees that clears it."""
        self._failure_counts: OrderedDict[str, int] = OrderedDict()
        self._errors_with_traceback: set[_ErrorKey] = set()

    def record(self, arrival: Arrival, error: BaseException) -> Failure:
        """The message failed with `error`."""
        message_id = arrival.content.message_id
        earlier_failures = arrival.delivery_count - 1 if message_id is None else self._failure_counts.pop(message_id, 0)
        if message_id is not None:
            self._failure_counts[message_id] = earlier_failures + 1
            if len(self._failure_counts) > MAX_TRACKED_MESSAGES:
                self._failure_counts.popitem(last=False)
        error_key = (type(error), *_raise_location(error.__traceback__))
        is_new = earlier_failures <= 0 and error_key not in self.ongoing_errors
        with_traceback = is_new and error_key not in self._errors_with_traceback
        if is_new:
            self.ongoing_errors.add(error_key)
            self._errors_with_traceback.add(error_key)
        return Failure(delay_after_failures(max(earlier_failures + 1, arrival.delivery_count)), is_new, with_traceback)


def delay_after_failures(failures: int) -> float:
    """Seconds that a message waits which has failed so often: the first time it may come again at once."""
    return 0.0 if failures < 2 else backoff_delay(failures - 1, INITIAL_REDELIVERY_DELAY, MAX_REDELIVERY_DELAY)


def _raise_location(trace: TracebackType | None) -> tuple[str, int]:
    """The file and line that raised."""
    if trace is None:
        return "", 0
    while trace.tb_next is not None:
        trace = trace.tb_next
    return trace.tb_frame.f_code.co_filename, trace.tb_lineno
