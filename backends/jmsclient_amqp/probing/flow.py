"""Probes message order, the handling of credit, and which consumer gets a released message."""

from __future__ import annotations

from typing import Final

from jmsclient.errors import JmsClientError
from jmsclient.transport.contract import ACCEPT, RELEASE
from jmsclient_amqp.probing.harness import LONG_WAIT, SHORT_WAIT, ProbeHarness
from jmsclient_amqp.probing.observation import EarlierResults, Observation, Observations, consume_bodies, summarize_error

_CREDIT_STEP: Final = 100
"""Messages that are on their way for long enough to ask for more meanwhile."""


def probe_order(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Whether messages come as they were sent: of one kind, and of both mixed."""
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
    """IF-18: whether credit can be taken back, and all that is there has come by then."""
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
    """IF-17: whether demand that comes while messages are on their way is added to what is left of the last."""
    max_received = 0
    for _ in range(5):
        harness.send(_CREDIT_STEP * 4 - harness.expected_depth)
        with harness.open_receiver() as receiver:
            receiver.extra_credit = (
                _CREDIT_STEP  # asked for from the thread that reads, while the rest of the first part is on its way
            )
            arrivals = receiver.take(_CREDIT_STEP * 2, SHORT_WAIT / 2, credit=_CREDIT_STEP)
            arrivals += receiver.take(_CREDIT_STEP * 2, SHORT_WAIT / 4, credit=0)
            max_received = max(max_received, len(arrivals))
            receiver.settle(arrivals, ACCEPT)
    text = f"requested {_CREDIT_STEP * 2} in two parts, received at most {max_received}"
    return {"forgets_what_it_sent": Observation(max_received > _CREDIT_STEP * 2, text)}


def probe_release(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Whether others get what a consumer gave back that wants no more."""
    harness.send()
    with harness.open_receiver() as first:
        arrivals = first.take(1)
        first.settle(arrivals, RELEASE)
        with harness.open_receiver() as other:
            redelivered = other.take(1, LONG_WAIT)
            other.settle(redelivered, ACCEPT)
    return {
        "keeps_returned": Observation(
            not redelivered, "another consumer got it" if redelivered else "another consumer did not get it"
        )
    }


def probe_priorities(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Whether what is urgent overtakes what waits, on more than two levels."""
    levels = (1, 5, 9)
    sent = [harness.send(priority=priority)[0] for priority in levels]
    received = [levels[sent.index(body)] for body in consume_bodies(harness, len(levels))]
    text = ", ".join(map(str, received))
    return {"priorities": Observation(received == [9, 5, 1], f"sent with priorities 1, 5 and 9, received as {text}")}
