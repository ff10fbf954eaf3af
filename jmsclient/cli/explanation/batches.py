"""Works out the largest batch that a trigger's handler will get, which other settings can make smaller than `batch`."""

from __future__ import annotations

from typing import NamedTuple

from jmsclient.cli.explanation.fates import Subject
from jmsclient.trigger.declaration.rates import parse_rate
from jmsclient.trigger.pipeline.plan import fitting_batch
from jmsclient.trigger.state.rate_limiter import RateLimiter


class BatchSize(NamedTuple):
    """A number of messages, and the setting that dictates it."""

    messages: int
    cause: str


def batch_size(subject: Subject) -> BatchSize:
    """Return the lowest limit on a batch. Its cause is "batch" unless another limit is lower."""
    trigger = subject.trigger
    limits = [BatchSize(trigger.batch, "batch")]
    if subject.java_sessions is not None and trigger.transacted:
        limits.append(BatchSize(1, "transacted=True through a Java client"))
    elif subject.java_sessions is not None:
        limits.append(
            BatchSize(fitting_batch(trigger, subject.java_sessions), f"the Java client's sessions={subject.java_sessions}")
        )
    if subject.read_ahead().used:
        limits.append(BatchSize(trigger.buffers[trigger.destination].read_ahead_messages, "read_ahead_messages"))
    elif trigger.prefetch is not None:
        limits.append(BatchSize(trigger.prefetch, "prefetch"))
    if trigger.rate_limit is not None:
        limits.append(BatchSize(RateLimiter(parse_rate(trigger.rate_limit), trigger.batch).burst_size, "rate_limit"))
    return min(limits, key=lambda limit: limit.messages)
