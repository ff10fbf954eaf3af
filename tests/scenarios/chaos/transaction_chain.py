"""The chain with `HistoryTransaction` handlers. A handler may be called again after a rollback, so its rows are counted."""

from __future__ import annotations

import http.client
import secrets
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path

import psycopg

from tests.scenarios.chaos.chain import Chain
from tests.support.brokers.launching import free_port


class TransactionChain(Chain):
    """A chain whose workers use `HistoryTransaction` and serve readiness and metrics over HTTP."""

    BATCH = 1

    def __enter__(self) -> TransactionChain:
        self._token = secrets.token_hex(16)
        self._ports = {log: free_port() for log in self._logs}
        with psycopg.connect(self._history) as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS runs (prefix text, trigger text, number integer)")
        super().__enter__()
        return self

    def get(self, path: str) -> list[str]:
        """Return each worker's response to a GET request."""
        bodies = []
        for port in self._ports.values():
            with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as client:
                client.request("GET", path, headers={"Authorization": f"Bearer {self._token}"})
                bodies.append(client.getresponse().read().decode())
        return bodies

    def logs(self) -> list[str]:
        return [log.with_suffix(".log").read_text() for log in self._logs]

    def _command(self, log: Path) -> list[object]:
        options = ["--url", self._url, "--history", self._history, "--http", str(self._ports[log]), "--log-level", "warning"]
        program = [sys.executable, Path(__file__).with_name("transaction_worker.py"), self._prefix, log, *options]
        return ["env", f"JMSCLIENT_METRICS_TOKENS=chaos:{self._token}", *program]

    def _runs(self) -> Counter[tuple[str, int]]:
        with psycopg.connect(self._history) as connection:
            return Counter(connection.execute("SELECT trigger, number FROM runs WHERE prefix = %s", (self._prefix,)))
