"""Runs several statements in one round trip on a psycopg connection, together with the BEGIN that psycopg would send separately.

It uses psycopg's libpq layer, because a cursor takes longer than the server does for these statements.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Sequence
from typing import Any

_IDLE = 0
"""libpq's transaction state outside a transaction."""
_FATAL_ERROR = 7
"""libpq's result status of a failed statement."""


def execute(raw: Any, statements: Sequence[str], values: Sequence[Any] = ()) -> Sequence[Any]:
    """Run statements with `?` placeholders, and return the rows of the last one that is a query.

    The values are quoted into the text, because the server can bind values only to a single statement.
    """
    psycopg = sys.modules["psycopg"]
    transformer = psycopg.adapt.Transformer(raw)
    encoding = transformer.encoding
    if not raw.autocommit and raw.pgconn.transaction_status == _IDLE:
        statements = [_begin_statement(raw), *statements]
    first, *pieces = "; ".join(statements).encode(encoding).split(b"?")
    script = [first]
    for value, piece in zip(values, pieces, strict=True):
        script += (b"NULL" if value is None else transformer.as_literal(value), piece)
    with raw.lock:
        results = raw.wait(_send(raw.pgconn, b"".join(script)))
    for result in results:
        if result.status == _FATAL_ERROR:
            raise psycopg.errors.error_from_result(result, encoding=encoding)
    for result in reversed(results):
        if result.nfields:
            transformer.set_pgresult(result)
            return list(transformer.load_rows(0, result.ntuples, tuple))
    return ()


def _send(pgconn: Any, script: bytes) -> Generator[Any, Any, Any]:
    pgconn.send_query(script)
    return (yield from sys.modules["psycopg.generators"].execute(pgconn))


def _begin_statement(raw: Any) -> str:
    """Return the statement that begins a transaction with the connection's settings."""
    words = ["BEGIN"]
    if raw.isolation_level is not None:
        words.append(f"ISOLATION LEVEL {raw.isolation_level.name.replace('_', ' ')}")
    if raw.read_only is not None:
        words.append("READ ONLY" if raw.read_only else "READ WRITE")
    if raw.deferrable is not None:
        words.append("DEFERRABLE" if raw.deferrable else "NOT DEFERRABLE")
    return " ".join(words)
