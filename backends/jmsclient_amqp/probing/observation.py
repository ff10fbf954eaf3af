"""The result of a probe scenario: the measured values and a short description."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from jmsclient.transport.contract import ACCEPT
from jmsclient.transport.probe import Value, is_refused_right
from jmsclient_amqp.probing.harness import ProbeHarness


class Observation(NamedTuple):
    """A measured value, with a short description of what happened."""

    value: Value
    text: str


Observations = dict[str, Observation]
EarlierResults = Mapping[str, Value]


def summarize_error(error: Exception) -> str:
    """Return the first line of an error message, truncated to 160 characters."""
    return str(error).partition("\n")[0][:160]


def not_measured(error: Exception) -> Observation:
    """Return the observation for a feature that the broker's settings kept the probe from trying."""
    return Observation(None, f"not measured: {summarize_error(error)}")


def refused(error: Exception) -> Observation:
    """Return the observation for a refused feature, which is missing unless the user only lacks a right."""
    return not_measured(error) if is_refused_right(error) else Observation(False, f"refused: {summarize_error(error)}")


def consume_bodies(harness: ProbeHarness, count: int) -> list[str]:
    """Consume `count` messages from the probe's queue, and return their bodies in order of arrival."""
    with harness.open_receiver() as receiver:
        arrivals = receiver.take(count)
        receiver.settle(arrivals, ACCEPT)
    return [str(message.content.body()) for message in arrivals]
