"""Lists the probe's scenarios in the order in which they run.

Most results are named after the fields of `Capabilities` and of the product profile. A scenario may use earlier results. If it
fails, its own results remain unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from jmsclient_amqp.probing.delivery_counts import probe_connection_loss, probe_delivery_counts
from jmsclient_amqp.probing.features import probe_browsing, probe_selectors, probe_timing, probe_transactions
from jmsclient_amqp.probing.flow import probe_credit, probe_drain, probe_order, probe_priorities, probe_release
from jmsclient_amqp.probing.harness import ProbeHarness
from jmsclient_amqp.probing.observation import EarlierResults, Observations
from jmsclient_amqp.probing.rejection import probe_rejection
from jmsclient_amqp.probing.topics import TOPIC_QUESTIONS, probe_topics


class Scenario(NamedTuple):
    """A measurement function and the questions that it answers. `questions` maps the name of each result to its question."""

    run: Callable[[ProbeHarness, EarlierResults], Observations]
    questions: Mapping[str, str]


SCENARIOS: Final = (
    Scenario(
        probe_delivery_counts,
        {
            "modified": "supports the modified outcome",
            "delivery_count": "reports a delivery count",
            "counts": "the delivery count is reliable",
            "first_acquirer": "flags redelivered messages",
            "release_without_count": "releasing a message does not count as a delivery",
        },
    ),
    Scenario(probe_connection_loss, {"count_after_loss": "delivery count after a lost connection"}),
    Scenario(
        probe_order,
        {
            "order": "keeps the order of messages",
            "order_of_mixed_persistence": "keeps order across persistent and non-persistent messages",
        },
    ),
    Scenario(probe_drain, {"drain": "a drain delivers all available messages"}),
    Scenario(probe_credit, {"forgets_what_it_sent": "exceeds credit granted while messages are in transit"}),
    Scenario(probe_release, {"keeps_returned": "reserves released messages for the same consumer"}),
    Scenario(probe_selectors, {"selectors": "supports selectors"}),
    Scenario(probe_browsing, {"browse": "browsing leaves messages on the queue"}),
    Scenario(
        probe_timing,
        {
            "counts_down": "reports the remaining time to live",
            "delayed_delivery": "delayed delivery",
        },
    ),
    Scenario(probe_priorities, {"priorities": "delivers in priority order"}),
    Scenario(probe_transactions, {"transactions": "transactions"}),
    Scenario(probe_topics, TOPIC_QUESTIONS),
    Scenario(probe_rejection, {"reject": "outcome of a rejected message"}),
)
