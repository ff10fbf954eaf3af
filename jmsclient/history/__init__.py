"""Document histories record processed messages to detect duplicates. Read `contract.py` first."""

from jmsclient.history.commands import Alike
from jmsclient.history.contract import Claimed, DocumentHistory, HistoryTransaction, ParkedMessage, Sent
from jmsclient.history.entries import (
    Abandon,
    Claim,
    CommandBatch,
    Complete,
    Decide,
    Entry,
    Forget,
    Join,
    Park,
    Release,
    Renew,
    Reply,
    State,
)
from jmsclient.history.registry import open_history
from jmsclient.history.sql.store import SqlHistory

__all__ = [
    "Abandon",
    "Alike",
    "Claim",
    "Claimed",
    "CommandBatch",
    "Complete",
    "Decide",
    "DocumentHistory",
    "Entry",
    "Forget",
    "Join",
    "HistoryTransaction",
    "Park",
    "ParkedMessage",
    "Release",
    "Renew",
    "Reply",
    "Sent",
    "SqlHistory",
    "State",
    "open_history",
]
