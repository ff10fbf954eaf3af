"""Traces a message in the console's sources: the journal, the charted destinations and the histories (OP-9). Thread-safe."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.names import HistoryNames
from jmsclient.operations.console.actions import ConsoleActions
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.overview import Overview
from jmsclient.operations.console.ownership import FailureSource, Ownership
from jmsclient.operations.trace import Trace
from jmsclient.operations.traced_service import TracedService, TriggerSource
from jmsclient.system.shell import command_line

JOURNAL_TAIL_BYTES = 32 << 20
"""The number of bytes to read from the end of a journal. `jmsclient trace` reads the whole file."""
MAX_QUEUE_DEPTH = 20_000
"""The maximum number of messages on a destination for it to be searched, because a broker may block while it lists them."""


class MessageTraces:
    """Builds the trace of a message in this service."""

    def __init__(self, deployment: Deployment, overview: Overview, actions: ConsoleActions, ownership: Ownership) -> None:
        self._deployment = deployment
        self._overview = overview
        self._actions = actions
        self._ownership = ownership

    def failed_in(self, source: FailureSource) -> list[str]:
        """Return this service's triggers in which a dead letter has failed. One that the broker has moved names no trigger."""
        if self._ownership.owner(source) != "own":
            return []
        consumers = (name for name, addresses in self._overview.sources.items() if source.origin in addresses)
        return [source.trigger] if source.trigger else sorted(consumers)

    def trace(self, ids: Iterable[str], trigger: str = "", *, include_broker: bool) -> Trace:
        """Trace a message in every trigger, or read only the report of `trigger`."""
        service = TracedService(has_history=True)
        service.sources = {name: TriggerSource(frozenset(addresses)) for name, addresses in self._overview.sources.items()}
        service.add_triggers([trigger] if trigger else [])
        trace = Trace(ids, service)
        histories: list[tuple[DocumentHistory, HistoryNames]] = []
        with trace.querying("The history"):
            self._ownership.read_names()
            histories = [(history, HistoryNames(history)) for history in self._deployment.histories().values()]
            service.has_history = bool(histories)
            for _, names in histories:
                service.add_records({name: facts for name, facts in names.records.items() if name in service.sources})
        service.names = set(self._ownership.names)
        is_history_down = bool(trace.gaps)
        self._read_journal(trace)
        if include_broker:
            self._query_broker(trace)
        with trace.querying("The history"):
            for history, names in () if is_history_down else histories:
                trace.query_history(history, names, [trigger] if trigger else sorted(service.sources))
        self._add_actions(trace)
        return trace

    def _read_journal(self, trace: Trace) -> None:
        if self._deployment.journal is None:
            trace.gaps.append("Only the last state is known. Enable the journal setting to record every step.")
            return
        worker = self._deployment.worker_name
        try:
            trace.read_journals([self._deployment.journal], None if worker is None else [worker], JOURNAL_TAIL_BYTES)
        except OSError as error:
            trace.gaps.append(f"The journal cannot be read: {error.strerror}.")

    def _query_broker(self, trace: Trace) -> None:
        destinations = self._overview.now("", ())["destinations"]
        if destinations["error"]:
            trace.gaps.append(f"The broker is not responding: {destinations['error']}.")
        for row in destinations["items"]:
            depth = (row["messages_current"] or 0) + (row["messages_pending"] or 0)
            if row["role"] != "errors" and depth > MAX_QUEUE_DEPTH:
                trace.gaps.append(f"{row['name']} has too many messages to search here; use {command_line('trace')}.")
            elif row["role"] == "consumed" or (row["role"] == "other" and depth):
                with trace.querying("The broker"):
                    trace.query_broker(self._deployment.connection(), [self._deployment.destination(row["key"])], MAX_QUEUE_DEPTH)

    def _add_actions(self, trace: Trace) -> None:
        """Add this console's recent actions on the triggers' dead letters, unless the journal has recorded them."""
        recorded = {(step.event, step.time) for step in trace.steps}
        for trigger, source in trace.service.sources.items():
            for step in self._actions.steps_of(trace.keys_in(trigger)):
                if step.location in (trigger, *source.addresses) and (step.event, step.time) not in recorded:
                    trace.add_step(replace(step, triggers=frozenset([trigger])))
