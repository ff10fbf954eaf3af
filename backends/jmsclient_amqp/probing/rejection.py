"""Probes what a broker does with a rejected message."""

from __future__ import annotations

from typing import Final

from jmsclient.transport.contract import ACCEPT, Outcome, Verb
from jmsclient_amqp.probing.harness import LONG_WAIT, MARKER_PROPERTY, ProbeHarness
from jmsclient_amqp.probing.observation import EarlierResults, Observation, Observations

REJECT: Final = Outcome(verb=Verb.DEAD_LETTER, reason="jmsclient probe")


_MAX_REJECTIONS: Final = 12
"""The number of rejections after which the probe concludes that the broker redelivers a message forever."""


def probe_rejection(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure what the broker does with a rejected message (TR-45)."""
    (sent,) = harness.send()
    for rejections in range(_MAX_REJECTIONS):
        with harness.open_receiver() as receiver:
            arrivals = receiver.take(1, LONG_WAIT + rejections * harness.redelivery_wait)
            receiver.settle(arrivals, REJECT)
        if not arrivals:
            harness.expected_depth = 0
            return {"reject": _locate_rejected(harness, earlier, sent, rejections)}
    return {"reject": Observation("requeue", f"still redelivered after {_MAX_REJECTIONS} rejections")}


def _locate_rejected(harness: ProbeHarness, earlier: EarlierResults, sent: str, rejections: int) -> Observation:
    """Determine whether a message that left its queue after these rejections was dead-lettered or discarded."""
    if rejections > 1:
        return Observation("until_limit", f"removed after {rejections} rejections")
    can_check = harness.owns_dead_letter_queue or earlier.get("selectors") is True
    if harness.dead_letter_queue is None or not can_check:
        harness.leftovers.append(
            f"one rejected message, possibly on the broker's dead letter queue; its property {MARKER_PROPERTY} is {harness.token!r}"
        )
    if harness.dead_letter_queue is None:
        return Observation(None, "removed immediately; use --error-queue NAME to check whether it is dead-lettered")
    if not can_check:
        return Observation(
            None,
            "removed immediately; the error queue was not checked because it holds other messages and does not support selectors",
        )
    selector = None if harness.owns_dead_letter_queue else f"{MARKER_PROPERTY} = '{harness.token}'"
    with harness.open_receiver(destination=harness.dead_letter_queue, selector=selector) as receiver:
        arrivals = receiver.take(1, LONG_WAIT)
        receiver.settle(arrivals, ACCEPT)
    is_dead_lettered = [str(arrival.content.body()) for arrival in arrivals] == [sent]
    return Observation(
        "dead_letter" if is_dead_lettered else "discard",
        f"removed immediately, {'and' if is_dead_lettered else 'and not'} found on {harness.dead_letter_queue.address}",
    )
