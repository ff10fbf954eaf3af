"""Helpers for assertions about recorded settlements and events."""

from __future__ import annotations

from jmsclient.events import Event
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb


def verbs(backend: ScriptedBackend) -> list[Verb]:
    """Return the verb of each settlement, in order."""
    return [settlement.verb for settlement in backend.settlements]


def named(events: list[Event], name: str) -> list[Event]:
    """Return the events with this name, in order."""
    return [event for event in events if event.name == name]
