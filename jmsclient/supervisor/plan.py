"""Assigns triggers to processes, and determines the URL through which the processes share a broker (OP-5).

Adding processes must change only the throughput. A trigger that would lose its ordering or run a message twice therefore stays in
one process. A broker that cannot be shared is rejected.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from jmsclient.destination import Topic, display_name
from jmsclient.errors import ConfigurationError
from jmsclient.events import emit
from jmsclient.transport.failover import is_failover
from jmsclient.transport.registry import parse_failover_urls
from jmsclient.urls.redaction import redact
from jmsclient.worker import Worker
from jmsclient.worker.registry import destinations_of
from jmsclient.worker.worker import config_of


def distribute_triggers(worker: Worker, processes: int) -> list[list[str]]:
    """Return the trigger names for each process.

    Triggers that must run in a single process are assigned round-robin. Processes without any trigger are omitted.
    """
    names_by_process: list[list[str]] = [[] for _ in range(processes)]
    single_process_triggers = 0
    for name, declared in config_of(worker).declared().items():
        reason = _single_process_reason(declared)
        for names in names_by_process if reason is None else [names_by_process[single_process_triggers % processes]]:
            names.append(name)
        if reason is not None:
            single_process_triggers += 1
            text = f"trigger {display_name(name)!r} runs in one process only, because {reason}"
            emit("worker", "not_spread", text, level=logging.WARNING, trigger=name)
    return [names for names in names_by_process if names] or [[]]  # without triggers, start one child, which reports the error


def _single_process_reason(arguments: Mapping[str, Any]) -> str | None:
    history = arguments["history"]
    for destination in destinations_of(arguments) if arguments.get("subscription") is None else ():
        if isinstance(destination, Topic):
            return "each process would get every message of its topic; set subscription= to run it in all processes"
        if destination.offset is not None:
            return "each process would get every message of its stream; set subscription= to let the others stand by"
    if arguments.get("order_by") and arguments.get("asks_for_order"):
        return "it orders messages by key; set ordered=False to run it in all processes, which keeps that order only within each"
    if arguments["concurrency"] == 1 and arguments.get("ordered", True) and not arguments.get("order_by"):
        return "it keeps its messages in order; set ordered=False to run it in all processes"
    if history is not None and (history.lower().startswith("memory:") if isinstance(history, str) else not history.durable):
        return "its history is in memory and cannot be shared; set history='sqlite:FILE' to run it in all processes"
    return None


def attach_urls(worker: Worker) -> dict[str, str]:
    """Map each URL of the worker's embedded broker to the URL with which a child attaches to the parent.

    The result is empty for a remote broker. Raises ConfigurationError if several processes cannot share the broker.
    """
    url = config_of(worker).settings()["url"] or "embedded:"
    urls = parse_failover_urls(url, client_id=config_of(worker).client_id)
    if urls.client_id is not None:
        raise ConfigurationError(
            f"--workers: only one connection at a time can have client_id={urls.client_id!r}; run one process, "
            "or move the trigger that needs the id to a worker of its own"
        )
    if all(endpoint.scheme != "embedded" for endpoint in urls.endpoints):
        return {}
    if is_failover(url):
        raise ConfigurationError("--workers: an embedded broker cannot be shared as part of a failover URL; give its URL alone")
    endpoint = urls.endpoints[0]
    if not endpoint.parameters.get("store"):
        raise ConfigurationError(
            f"--workers: {redact(url)!r} is an in-memory broker, which processes cannot share; "
            "give it a store (embedded:?store=FILE), or use a server"
        )
    attach_url = url if "attach" in endpoint.parameters else f"{url.strip()}&attach=yes"
    return dict.fromkeys([url, f"embedded:{endpoint.address}"] if endpoint.address else [url], attach_url)
