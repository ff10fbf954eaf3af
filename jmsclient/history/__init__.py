"""Document histories record processed messages to detect duplicates. Read `contract.py` first."""

from typing import TYPE_CHECKING

from jmsclient.errors import ConfigurationError
from jmsclient.history.commands import (
    Abandon,
    Claim,
    CommandBatch,
    Complete,
    Decide,
    Entry,
    Forget,
    Join,
    Park,
    Read,
    Release,
    Renew,
    Replace,
    Reply,
    State,
)
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.registry import open_history
from jmsclient.history.report import KeyReport, ReportedDecision
from jmsclient.history.results import Claimed, HistoryTransaction, ParkedMessage, Sent
from jmsclient.history.sql.store import SqlHistory
from jmsclient.history.steps import Step

__all__ = [
    "Abandon",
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
    "KeyReport",
    "Park",
    "ParkedMessage",
    "Read",
    "RedisHistory",
    "Release",
    "Renew",
    "Replace",
    "Reply",
    "ReportedDecision",
    "Sent",
    "SqlHistory",
    "State",
    "Step",
    "open_history",
]

if TYPE_CHECKING:
    from jmsclient.history.redis import RedisHistory
else:

    def __getattr__(name: str) -> type:
        """Import `RedisHistory` at first use. Without redis, return a class that raises when used, so that `import *` works."""
        if name != "RedisHistory":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        try:
            from jmsclient.history.redis import RedisHistory
        except ImportError:
            return type(name, (), {"__init__": _require_redis, "from_url": _require_redis})
        return RedisHistory

    def _require_redis(*_: object, **__: object) -> None:
        raise ConfigurationError("RedisHistory: the package redis is not installed; run: pip install 'jmsclient[redis]'")
