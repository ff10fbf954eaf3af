"""The service that `test_real_brokers.py` kills and stops. It has a trigger for each way in which a kill or a stop can end."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

from jmsclient import Message, Status, TriggerOptions, Worker

HISTORY = "sqlite:history.db"
LABELS = ("running", "buffered-1", "buffered-2")
RELEASE_FILE = Path("release")
_FLAGS = "?readAheadAllowed=YES&readAheadClosePolicy="
_READS_AHEAD = {"non_persistent": "read_ahead", "options": TriggerOptions(read_ahead_messages=10)}
TRIGGERS: dict[str, tuple[str, dict[str, Any]]] = {
    "parks": ("{}", {}),
    "runs": ("{}", {"in_doubt": "run"}),
    "drops": ("{}", {"in_doubt": "acknowledge"}),
    "dead_letters": ("{}", {"in_doubt": "dead_letter"}),
    "retries": ("{}", {"options": TriggerOptions(abandoned="retry")}),
    "resolves": ("{}", {"resolver": True}),
    "memory": ("{}", {"history": "memory:"}),
    "no_history": ("{}", {"history": None}),
    "bypass": ("{}", {"non_persistent": "bypass"}),
    "delivers_all": ("{}" + _FLAGS + "DELIVER_ALL", _READS_AHEAD),
    "delivers_current": ("{}" + _FLAGS + "DELIVER_CURRENT", _READS_AHEAD),
    "live_feed": ("topic:///{}", {"subscription": None}),
    "subscribes": ("topic:///{}", {"subscription": True}),
}
"""Each trigger's destination and settings. A trigger with `non_persistent` gets non-persistent messages."""


def create_worker(prefix: str, *, holds: bool = False) -> Worker:
    """Return the worker. With `holds`, each trigger's first call waits for `RELEASE_FILE`."""
    worker = Worker(history=HISTORY)
    for name in TRIGGERS:
        _add_trigger(worker, prefix, name, holds=holds)
    return worker


def _add_trigger(worker: Worker, prefix: str, name: str, *, holds: bool) -> None:
    def report(event: str, label: str) -> None:
        os.write(1, f"\n{event} {name} {label}\n".encode())  # one write, because the triggers share the file

    def handle(label: str) -> None:
        if holds and label == LABELS[0]:
            while name not in worker.triggers or worker.triggers[name].read_ahead.fetched < len(LABELS):
                time.sleep(0.01)
            report("holds", label)
            while not RELEASE_FILE.exists():
                time.sleep(0.01)
        report("ran", label)

    def resolve(message: Message) -> Status:
        report("resolved", message.text)
        return Status.NEW

    address, settings = TRIGGERS[name]
    own = {"resolver": resolve, "subscription": f"{prefix}.{name}"}
    worker.trigger(
        address.format(f"{prefix}.{name}"),
        name=name,
        error_destination=f"{prefix}.failed",
        lease=3,
        prefetch=10,
        **settings | {key: value for key, value in own.items() if settings.get(key)},
    )(handle)
