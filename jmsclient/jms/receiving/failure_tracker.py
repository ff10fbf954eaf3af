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

FIRST_WAIT = 0.1
"""Seconds that a message waits after its second failure; after each further one twice as long."""
MAX_REDELIVERY_DELAY = 10.0
REMEMBERED = 1000
_Fault = tuple[type[BaseException], str, int]


@dataclass(frozen=True, slots=True)
class Failure:
    """One failure. `wait`: seconds before the message may be tried again; `news`: it is worth a line of log; `traced`: with a
    traceback."""

    delay: float
    is_new: bool
    with_traceback: bool


class FailureTracker:
    """Counts the failures of one consumer or trigger, by message and by error."""

    __slots__ = ("_times", "_traced", "ongoing_errors")

    def __init__(self) -> None:
        self.ongoing_errors: set[_Fault] = set()
        """What messages failed with for the first time since something went well; whoever sees that clears it."""
        self._times: OrderedDict[str, int] = OrderedDict()
        self._traced: set[_Fault] = set()

    def record(self, arrival: Arrival, error: BaseException) -> Failure:
        """The message failed with `error`."""
        message_id = arrival.content.message_id
        before = arrival.delivery_count - 1 if message_id is None else self._times.pop(message_id, 0)
        if message_id is not None:
            self._times[message_id] = before + 1
            if len(self._times) > REMEMBERED:
                self._times.popitem(last=False)
        fault = (type(error), *_place(error.__traceback__))
        news = before <= 0 and fault not in self.ongoing_errors
        traced = news and fault not in self._traced
        if news:
            self.ongoing_errors.add(fault)
            self._traced.add(fault)
        return Failure(delay_after_failures(max(before + 1, arrival.delivery_count)), news, traced)


def delay_after_failures(failures: int) -> float:
    """Seconds that a message waits which has failed so often: the first time it may come again at once."""
    return 0.0 if failures < 2 else backoff_delay(failures - 1, FIRST_WAIT, MAX_REDELIVERY_DELAY)


def _place(trace: TracebackType | None) -> tuple[str, int]:
    """The file and line that raised."""
    if trace is None:
        return "", 0
    while trace.tb_next is not None:
        trace = trace.tb_next
    return trace.tb_frame.f_code.co_filename, trace.tb_lineno
