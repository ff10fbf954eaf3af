"""Probes how a broker counts deliveries after a failure, a release and a lost connection."""

from __future__ import annotations

from typing import NamedTuple

from jmsclient.errors import ConnectionLostError
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Outcome
from jmsclient.transport.probe import MAX_REDELIVERY_DELAY, NoRedeliveryError
from jmsclient_amqp.codec.header import Header
from jmsclient_amqp.probing.harness import SHORT_WAIT, ProbeHarness, ProbeReceiver, header_of
from jmsclient_amqp.probing.observation import EarlierResults, Observation, Observations, summarize_error


class _OutcomeRefusal(NamedTuple):
    """The broker closed the link because it does not support an outcome."""

    reason: str


def _receive_and_settle(harness: ProbeHarness, outcome: Outcome) -> tuple[Header, _OutcomeRefusal | None]:
    """Receive the message and settle it with `outcome`. Return its header, and the broker's refusal if there was any."""
    with harness.open_receiver() as receiver:
        (message,) = receiver.take(1)
        refusal: _OutcomeRefusal | None = None
        try:
            receiver.settle([message], outcome)
            # A broker that does not support the outcome closes the link shortly afterwards.
            receiver.take(1, SHORT_WAIT / 2, credit=0)
        except ConnectionLostError as error:
            refusal = _OutcomeRefusal(summarize_error(error))
    return header_of(message), refusal


def _time_redelivery(harness: ProbeHarness, started: float) -> None:
    """Consume a message that has failed since `started`, and record how long its redelivery took. Raises NoRedeliveryError."""
    with harness.open_receiver() as receiver:
        if not (arrivals := receiver.take(1, MAX_REDELIVERY_DELAY)):
            raise NoRedeliveryError(harness.queue.address)
        harness.redelivery_time = harness.clock.monotonic() - started
        receiver.settle(arrivals, ACCEPT)


def probe_delivery_counts(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure how the header changes after failed deliveries and after the release of an unseen message (IF-11, RA-14)."""
    harness.send()
    started = harness.clock.monotonic()
    _, refusal = _receive_and_settle(harness, RETRY)
    _time_redelivery(harness, started)
    harness.send()
    failure_outcome = RETRY if refusal is None else RELEASE
    headers = [_receive_and_settle(harness, outcome)[0] for outcome in (failure_outcome, failure_outcome, RELEASE)]
    with harness.open_receiver() as receiver:
        (message,) = receiver.take(1)
        headers.append(header_of(message))
        receiver.settle([message], ACCEPT)
    counts = [header.delivery_count or 0 for header in headers]
    flags = [header.first_acquirer for header in headers]
    failures = counts[:3]
    after_release = counts[3]
    uses_flag = failures == [0, 0, 0] and flags == [True, False, False, False]
    exact = failures == [0, 1, 2] and after_release == 2
    kind = "exact" if exact else "derived" if uses_flag else "none"
    text = f"count {', '.join(map(str, failures))} after 0, 1 and 2 failures, then {after_release} after an unprocessed release"
    flag = f"first acquirer {', '.join(map(str, flags))}"
    return {
        "modified": Observation(refusal is None, "taken" if refusal is None else f"refused: {refusal.reason}"),
        "delivery_count": Observation(kind, text),
        "counts": Observation(exact or uses_flag, text),
        "first_acquirer": Observation(uses_flag, flag),
        "release_without_count": Observation(exact, text if exact else f"{text}; {flag}"),
    }


def _redelivery_state(header: Header, earlier: EarlierResults) -> object:
    """Return the header fields with which this broker reports earlier deliveries."""
    if earlier.get("delivery_count") == "exact":
        return header.delivery_count or 0
    return header.delivery_count or 0, header.first_acquirer


def probe_connection_loss(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure whether a lost connection raises the delivery count of its unsettled messages (IF-11)."""
    count_increases = []
    for _ in range(3):
        harness.send()
        transport = harness.connect()
        try:
            (message,) = ProbeReceiver(harness, transport, harness.spec()).take(1)
            state_before = _redelivery_state(header_of(message), earlier)
        finally:
            transport.context.loop.break_socket()
        with harness.open_receiver() as receiver:
            (message,) = receiver.take(1)
            count_increases.append(_redelivery_state(header_of(message), earlier) != state_before)
            receiver.settle([message], ACCEPT)
        transport.close(harness.deadline())
    value = "unspecified" if len(set(count_increases)) > 1 else "raised" if count_increases[0] else "not_raised"
    return {"count_after_loss": Observation(value, f"raised in {sum(count_increases)} of {len(count_increases)} attempts")}
