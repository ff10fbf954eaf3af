"""A PostgreSQL primary with a synchronous standby, and the faults that it undergoes."""

from __future__ import annotations

import re
import time
from contextlib import ExitStack
from pathlib import Path

from tests.scenarios.chaos.chain import TRIGGERS
from tests.support.brokers.launching import NotAvailable
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.servers.postgresql_proxy import PostgresqlProxy

OUTAGE = 90.0
STEP_TIMEOUT = 30.0
"""Seconds without a new kind of statement after which the scene assumes that it has covered all kinds."""


class PostgresqlPair:
    """A primary and a standby, which workers connect to through `proxy`. Logs go to `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._running = ExitStack()

    def prepare(self) -> None:
        if postgresql_programs() is None:
            raise NotAvailable("PostgreSQL is not installed")
        self.folder.mkdir(exist_ok=True)

    def start(self) -> None:
        self.primary = PostgresqlServer(postgresql_programs())
        self._running.callback(self.primary.stop)
        self.standby = self.primary.copy("standby")
        self._running.callback(self.standby.stop)
        self.standby.configure("wal_retrieve_retry_interval", "500ms")  # commits wait until it has reconnected
        self.primary.configure("synchronous_standby_names", "*")
        self.proxy = self._running.enter_context(PostgresqlProxy(self.primary.port))
        self.url = self.proxy.url

    def stop(self) -> None:
        self._running.close()


def crash(chain, pair):
    for _ in range(3):
        pair.primary.crash_and_restart()
        _recover(chain)


def outage(chain, pair):
    pair.primary.shut_down()
    time.sleep(OUTAGE)
    assert all(body.startswith("history: cannot connect") for body in chain.get("/readyz")), chain.get("/readyz")
    pair.primary.start()
    _recover(chain)


def silence_each_statement(chain, pair):
    """Drop the reply to each kind of statement that workers send, and also each COMMIT request. The server sees no disconnect."""
    report = pair.folder / "silence.txt"
    with report.open("w", buffering=1) as lines:
        while silence := pair.proxy.silence_next(STEP_TIMEOUT):
            print(f"{chain.catch_up():.1f} s, {'reply' if silence.delivered else 'request'} lost: {silence.step}", file=lines)
            chain.wait(silence.given_up.is_set, f"a worker still waits for {silence.step}")
    for write in ("INSERT INTO runs ", "INSERT INTO jmsclient_entries |EXECUTE jmsclient_upsert", "INSERT INTO jmsclient_outbox "):
        assert re.search(write, report.read_text()), f"no statement that matches {write!r} fell silent"


def route_to_standby(chain, pair):
    """Route the workers to the read-only standby. Each must report the standstill and its cause, and log it once per trigger."""
    start = [len(log) for log in chain.logs()]
    pair.proxy.switch(pair.standby.port)
    chain.wait(lambda: all("read-only" in body for body in chain.get("/readyz")), "readiness does not name the cause")
    for metrics in chain.get("/metrics"):
        seconds = re.findall(r'^jmsclient_standstill_seconds\{cause="(?:history|outbox)".*\} (\S+)$', metrics, re.MULTILINE)
        assert max(map(float, seconds)) > 10, metrics
    for log, offset in zip(chain.logs(), start, strict=True):
        assert "read-only" in log[offset:], log
        for trigger in TRIGGERS:  # a trigger without messages logs nothing
            lines = [line for line in log[offset:].splitlines() if f".{trigger}'" in line and "': message " not in line]
            assert sum("read-only" in line for line in lines) <= 1, log
            assert len(lines) <= 2, log  # the outage may begin with a lost connection
        assert log[offset:].count("the outbox is unavailable") <= 2, log
    pair.proxy.switch(pair.primary.port)
    _recover(chain)
    chain.wait(lambda: all(body.strip() == "ready" for body in chain.get("/readyz")), "a worker stays unready")


def promote_standby(chain, pair):
    """Crash the primary and promote the standby. This scene must come last, because it leaves only one server."""
    pair.primary.crash()
    pair.standby.promote()
    pair.proxy.switch(pair.standby.port)
    _recover(chain)


def _recover(chain):
    """Wait for work to resume after the database has returned, and check that no worker reports data loss."""
    chain.recover(lambda: True)
    assert not any("may have lost" in log for log in chain.logs()), chain.output()
