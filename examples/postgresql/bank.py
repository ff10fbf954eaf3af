"""Apply each transfer exactly once. See README.md."""

import os
from dataclasses import dataclass

import psycopg

from jmsclient import Worker
from jmsclient.history import HistoryTransaction, SqlHistory


@dataclass
class Transfer:
    payer: str
    payee: str
    cents: int

    def __post_init__(self) -> None:
        if self.cents <= 0:
            raise ValueError("cents must be positive")


def connect() -> psycopg.Connection:
    return psycopg.connect(os.environ["DATABASE_URL"])


worker = Worker(name="bank", history=SqlHistory(connect, namespace="bank"))


@worker.trigger("transfers", concurrency=4)
def apply(transfer: Transfer, transaction: HistoryTransaction) -> None:
    changes = [(transfer.payer, -transfer.cents), (transfer.payee, transfer.cents)]
    for name, cents in sorted(changes):  # one locking order prevents deadlocks
        updated = transaction.connection.execute(
            "UPDATE accounts SET cents = cents + %s WHERE name = %s",
            (cents, name),
        )
        if updated.rowcount == 0:
            raise LookupError(f"there is no account {name!r}")
