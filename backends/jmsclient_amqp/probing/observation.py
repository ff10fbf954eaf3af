"""The result of a probe scenario: the measured values and a short description."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from jmsclient.transport.contract import ACCEPT
from jmsclient.transport.probe import Value
from jmsclient_amqp.probing.harness import ProbeHarness


class Observation(NamedTuple):
    """An answer, and what happened in a few words."""

    value: Value
    text: str


Observations = dict[str, Observation]
EarlierResults = Mapping[str, Value]


def summarize_error(error: Exception) -> str:
    """The first line, and not all of that."""
    return str(error).partition("\n")[0][:160]


def consume_bodies(harness: ProbeHarness, count: int) -> list[str]:
    """Take so many messages from our queue; their bodies, in the order in which they came."""
    with harness.open_receiver() as receiver:
        arrivals = receiver.take(count)
        receiver.settle(arrivals, ACCEPT)
    return [str(message.content.body()) for message in arrivals]
