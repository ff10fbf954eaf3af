"""Makes the table "As measured" of `reference/brokers.md` from what `jmsclient probe` wrote of each broker that runs in CI:
`python docs/measured_brokers.py`.

The files are in `reference/measured/`. A test holds the page to what this makes, another the files to the brokers.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent / "reference"
PAGE = FOLDER / "brokers.md"
BROKERS = {
    "Artemis": "artemis",
    "Qpid Broker-J": "broker-j",
    "ActiveMQ Classic": "activemq",
    "RabbitMQ 3.10": "rabbitmq-3",
    "RabbitMQ 4.0": "rabbitmq-4",
}
"""The columns, and the files."""
_BEGINS = "### As measured\n"
_ENDS = "\n## Broker quirks\n"
_HEAD = """
These results come from [`jmsclient probe`](#probe-another-broker). "Refused" means that jmsclient disables the feature.

"""
_YES = {True: "yes", False: "no"}
ROWS: dict[str, tuple[str, dict[Any, str]]] = {
    "transactions": ("transactions", {True: "yes", False: "refused"}),
    "topics": ("topics", {True: "yes", False: "refused"}),
    "durable_subscriptions": ("durable subscriptions", {True: "yes", False: "refused"}),
    "shared_subscriptions": ("shared subscriptions", {True: "yes", False: "refused"}),
    "selectors": ("selectors", {True: "yes", False: "refused"}),
    "browse": ("browsing", {True: "yes", False: "refused"}),
    "delayed_delivery": ("delayed delivery", {True: "yes", False: "refused"}),
    "delivery_count": (
        "delivery count",
        {
            "exact": "exact",
            "derived": 'from a flag: 1, or 2 for "redelivered"',
            "none": "-1: it also counts unread messages. A trigger gets it for a message without an id.",
        },
    ),
    "release_without_count": ("unread messages are released uncounted", _YES),
    "count_after_loss": (
        "a lost connection raises delivery counts",
        {"raised": "yes", "not_raised": "no", "unspecified": "sometimes"},
    ),
    "reject": (
        "a rejected message is",
        {
            "dead_letter": "dead-lettered",
            "until_limit": "redelivered until the queue's limit",
            "requeue": "redelivered forever",
            "discard": "dropped",
            None: "dropped, or as a policy says",
        },
    ),
    "order": ("messages keep their order", _YES),
    "order_of_mixed_persistence": ("persistent and non-persistent messages keep their common order", _YES),
    "priorities": ("messages are delivered in priority order", _YES),
    "keeps_returned": ("released messages reach other consumers at once", {True: "no: when its link is closed", False: "yes"}),
    "releases_unheard": (
        "a message to a topic without subscribers is",
        {True: "discarded unconfirmed; the send succeeds", False: "discarded"},
    ),
}
"""What is told of each finding: the words for its answers."""


def found(name: str) -> dict[str, Any]:
    """What was found out about a broker."""
    document: dict[str, Any] = json.loads((FOLDER / "measured" / f"{name}.json").read_text(encoding="utf-8"))
    return document


def table() -> str:
    """The whole section."""
    columns = [found(name)["found"] for name in BROKERS.values()]
    lines = ["| | " + " | ".join(BROKERS) + " |", "|---" * (len(BROKERS) + 1) + "|"]
    for name, (label, words) in ROWS.items():
        lines.append(f"| {label} | " + " | ".join(words[column[name]] for column in columns) + " |")
    return _HEAD + "\n".join(lines) + "\n"


def page() -> str:
    """The page with that section in its place."""
    before, begins, rest = PAGE.read_text(encoding="utf-8").partition(_BEGINS)
    return before + begins + table() + _ENDS + rest.partition(_ENDS)[2]


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
