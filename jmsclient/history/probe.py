"""Tests whether a history accepts writes. A full Redis, a read-only standby and a full disk still answer reads."""

from __future__ import annotations

from jmsclient.history.commands import Claim, Release
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.tokens import new_token

SOURCE = "probe"


def probe_writes(history: DocumentHistory, trigger: str) -> None:
    """Store an entry and remove it. Raises HistoryUnavailableError."""
    token = new_token()
    # Use two calls. A store may write only the net result of a call, and a claim followed by its release would write nothing.
    history.exchange([Claim(trigger=trigger, id=token, source=SOURCE, token=token, despite_loss=True)])
    history.exchange([Release(trigger=trigger, id=token, source=SOURCE, token=token)])
