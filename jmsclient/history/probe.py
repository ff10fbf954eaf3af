"""Tests whether a history accepts writes. A full Redis, a read-only standby and a full disk still answer reads."""

from __future__ import annotations

from jmsclient.history.commands import Claim, Command, Release
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.tokens import new_token

SOURCE = "probe"


def probe_writes(history: DocumentHistory, trigger: str) -> None:
    """Store an entry and remove it. Raises HistoryUnavailableError."""
    for command in probe_commands(trigger, new_token()):
        history.exchange([command])


def probe_commands(trigger: str, token: str) -> tuple[Command, Command]:
    """Return a claim and its release. Send each in a call of its own, because a store may write only a call's net result."""
    return (
        Claim(trigger=trigger, id=token, source=SOURCE, token=token, despite_loss=True),
        Release(trigger=trigger, id=token, source=SOURCE, token=token),
    )
