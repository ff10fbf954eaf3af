"""Run with `DATABASE_URL=postgresql://… pytest examples/postgresql`.

Each test works in a schema of its own and drops it afterwards.
"""

from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import bank
import pytest

from jmsclient.history import SqlHistory
from jmsclient.testing import Jms


@pytest.fixture(autouse=True)
def running(jms: Jms, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    schema = f"test_{uuid4().hex}"
    monkeypatch.setenv("PGOPTIONS", f"-c search_path={schema}")
    with bank.connect() as database:
        database.execute(f"CREATE SCHEMA {schema}")
        database.execute(Path(__file__).with_name("schema.sql").read_bytes())
    with SqlHistory(bank.connect) as history:
        jms.run(bank.worker, history=history)
        yield
        jms.stop()
    with bank.connect() as database:
        database.execute(f"DROP SCHEMA {schema} CASCADE")


def balances() -> dict[str, int]:
    with bank.connect() as database:
        return dict(database.execute("SELECT name, cents FROM accounts").fetchall())


def test_a_transfer_sent_twice_is_applied_once(jms: Jms) -> None:
    for _ in range(2):
        jms.send("transfers", bank.Transfer("Ada", "Grace", 300), properties={"uuid": "transfer-1"})
        jms.settled()
    assert balances() == {"Ada": 700, "Grace": 300}


def test_partial_transfer_is_rolled_back(jms: Jms) -> None:
    jms.send("transfers", bank.Transfer("Ada", "Nobody", 300))
    (dead,) = jms.dead_letters
    assert dead.properties["JMS_jmsclient_error_type"] == "LookupError"
    assert balances() == {"Ada": 1000, "Grace": 0}


def test_transfer_is_applied_once_at_every_crash_point(jms: Jms) -> None:
    def reset() -> None:
        with bank.connect() as database:
            database.execute("UPDATE accounts SET cents = 500")

    def check(jms: Jms) -> None:
        assert balances() == {"Ada": 200, "Grace": 800}

    jms.stop()
    messages = [("transfers", bank.Transfer("Ada", "Grace", 300))]
    jms.crash_everywhere(bank.worker, messages, prepare=reset, check=check, database=bank.connect)
