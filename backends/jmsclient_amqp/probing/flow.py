"""Probes message order, the handling of credit, and which consumer gets a released message."""

from __future__ import annotations

from typing import Final

from jmsclient.errors import JmsClientError
from jmsclient.transport.contract import ACCEPT, RELEASE
from jmsclient_amqp.probing.harness import LONG_WAIT, SHORT_WAIT, ProbeHarness
from jmsclient_amqp.probing.observation import EarlierResults, Observation, Observations, consume_bodies, summarize_error

_CREDIT_STEP: Final = 100
"""The credit per request. It is large enough that messages are still in transit when the second request is sent."""


def probe_order(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether messages arrive in the order sent, both with uniform and with mixed persistence."""
    persistent_in_order: list[bool] = []
    mixed_in_order: list[bool] = []
    for _ in range(3):
        persistent_in_order.append(harness.send(30, persistent=True) == consume_bodies(harness, 30))
        mixed_in_order.append(harness.send(30, persistent=lambda number: number % 3 == 0) == consume_bodies(harness, 30))
    return {
        "order": Observation(all(persistent_in_order), "90 persistent messages"),
        "order_of_mixed_persistence": Observation(all(mixed_in_order), "90 messages, a third of them persistent"),
    }


def probe_drain(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether the broker responds to a drain, and delivers all available messages first (IF-18)."""
    missed = 0
    for number in range(10):
        count = number % 4
        harness.send(count) if count else None
        with harness.open_receiver() as receiver:
            receiver.receiver.request(8)
            try:
                arrivals = receiver.drain(LONG_WAIT)
            except JmsClientError as error:
                return {"drain": Observation("no", f"no answer: {summarize_error(error)}")}
            missed += count - len(arrivals)
            receiver.settle(arrivals, ACCEPT)
        if missed:
            harness.purge()
            return {"drain": Observation("may_miss", f"{missed} of {count} messages had not arrived when the drain ended")}
    return {"drain": Observation("yes", "all available messages arrived in ten drains")}


def probe_credit(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether the broker exceeds credit that is granted while messages are in transit (IF-17)."""
    max_received = 0
    for _ in range(5):
        harness.send(_CREDIT_STEP * 4 - harness.expected_depth)
        with harness.open_receiver() as receiver:
            receiver.extra_credit = _CREDIT_STEP  # the I/O thread grants this while the first messages are still in transit
            arrivals = receiver.take(_CREDIT_STEP * 2, SHORT_WAIT / 2, credit=_CREDIT_STEP)
            arrivals += receiver.take(_CREDIT_STEP * 2, SHORT_WAIT / 4, credit=0)
            max_received = max(max_received, len(arrivals))
            receiver.settle(arrivals, ACCEPT)
    text = f"requested {_CREDIT_STEP * 2} in two parts, received at most {max_received}"
    return {"forgets_what_it_sent": Observation(max_received > _CREDIT_STEP * 2, text)}


def probe_release(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether other consumers receive a message that a consumer without credit has released."""
    harness.send()
    with harness.open_receiver() as first:
        arrivals = first.take(1)
        first.settle(arrivals, RELEASE)
        with harness.open_receiver() as other:
            redelivered = other.take(1, LONG_WAIT + harness.redelivery_wait)
            other.settle(redelivered, ACCEPT)
    return {
        "keeps_returned": Observation(
            not redelivered, "another consumer got it" if redelivered else "another consumer did not get it"
        )
    }


def probe_priorities(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether the broker delivers in priority order, with more than two levels."""
    levels = (1, 5, 9)
    sent = [harness.send(priority=priority)[0] for priority in levels]
    received = [levels[sent.index(body)] for body in consume_bodies(harness, len(levels))]
    text = ", ".join(map(str, received))
    return {"priorities": Observation(received == [9, 5, 1], f"sent with priorities 1, 5 and 9, received as {text}")}
