"""Finds the handlers of a worker that share a queue's messages, although their author may expect each to get them all."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import Any

from jmsclient.destination import Queue, display_name
from jmsclient.worker.registry import TOPIC_ADVICE, destinations_of


def competing_triggers(declared: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    """Yield a warning for each two triggers with different handlers that take the same messages from a queue.

    `declared` is the result of `WorkerConfig.declared`. Different selectors are assumed to select different messages.
    """
    by_queue: dict[str, list[str]] = {}
    for name, trigger in declared.items():
        for destination in destinations_of(trigger):
            if isinstance(destination, Queue) and destination.offset is None:  # each reader of a stream gets every message
                by_queue.setdefault(destination.address, []).append(name)
    for address, names in by_queue.items():
        for first, second in combinations(names, 2):
            selectors = {declared[name].get("selector") or None for name in (first, second)}
            if declared[first]["function"] != declared[second]["function"] and (None in selectors or len(selectors) == 1):
                yield (
                    f"triggers {display_name(first)!r} and {display_name(second)!r} share the queue {display_name(address)}, "
                    f"so each message reaches only one of them. {TOPIC_ADVICE}"
                )
                break
