"""Gives a handler a SQLAlchemy `Session` or `AsyncSession` inside its history transaction. Imports no SQLAlchemy.

The session works in a savepoint. Its `commit` and `rollback` therefore end only that savepoint, and the worker alone ends the
transaction.

Rules: TR-36.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from jmsclient.errors import IllegalStateError
from jmsclient.history.failures import TRANSACTION_ENDED_TEXT


def is_orm_session(hint: Any) -> bool:
    """Return whether an annotation is SQLAlchemy's `Session` or `AsyncSession`, or a subclass of either."""
    return _is_subclass(hint, "sqlalchemy.orm", "Session") or is_async_orm_session(hint)


def is_async_orm_session(hint: Any) -> bool:
    """Return whether an annotation is SQLAlchemy's `AsyncSession` or a subclass of it."""
    return _is_subclass(hint, "sqlalchemy.ext.asyncio", "AsyncSession")


def with_orm_session(function: Callable[..., Any], position: int, session_class: type) -> Callable[..., Any]:
    """Wrap a handler so that it gets a session in place of the `HistoryTransaction` at `position`, and flush it afterwards."""

    def open_session(arguments: Sequence[Any]) -> Any:
        # Objects must not expire at the handler's own `commit`, because an AsyncSession cannot reload them implicitly.
        return session_class(arguments[position].connection, join_transaction_mode="create_savepoint", expire_on_commit=False)

    def call(*arguments: Any) -> Any:
        session = open_session(arguments)
        try:
            with _keeping_transaction(arguments[position].connection):
                result = function(*arguments[:position], session, *arguments[position + 1 :])
            session.commit()
        finally:
            with suppress(Exception):  # this fails only after another error, which it must not hide
                session.close()
        return result

    async def call_async(*arguments: Any) -> None:
        session = open_session(arguments)
        try:
            with _keeping_transaction(arguments[position].connection.sync_connection):
                await function(*arguments[:position], session, *arguments[position + 1 :])
            await session.commit()
        finally:
            with suppress(Exception):
                await session.close()

    return call_async if is_async_orm_session(session_class) else call


@contextmanager
def _keeping_transaction(connection: Any) -> Iterator[None]:
    """Raise IllegalStateError if the block has committed or rolled back a SQLAlchemy connection."""
    transaction = connection.get_transaction()
    yield
    if not transaction.is_active:
        raise IllegalStateError(TRANSACTION_ENDED_TEXT)


def _is_subclass(hint: Any, module: str, name: str) -> bool:
    base = getattr(sys.modules.get(module), name, None)
    return base is not None and inspect.isclass(hint) and issubclass(hint, base)
