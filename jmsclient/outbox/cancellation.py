"""Cancels a delayed message for a handler. If the handler has a `HistoryTransaction`, the cancellation commits with it."""

from __future__ import annotations

import asyncio
from uuid import UUID

from jmsclient.history.outbox import OutboxStore
from jmsclient.history.results import HistoryTransaction
from jmsclient.history.sql.outbox import SqlOutbox
from jmsclient.outbox import writer
from jmsclient.outbox.records import uuid_search


def cancel(store: OutboxStore, transaction: HistoryTransaction | None, uuid: str | UUID) -> bool:
    """Return whether the message was cancelled in time."""
    if transaction is None or not isinstance(store, SqlOutbox):
        return store.cancel(uuid_search(uuid))
    connection = transaction.connection
    if hasattr(connection, "wrap_database_errors"):  # Django's wrapper
        with connection.wrap_database_errors:
            return writer.cancel(connection.connection, store.namespace, uuid_search(uuid))
    return writer.cancel(connection, store.namespace, uuid_search(uuid), call="delivery.cancel_delayed")


async def cancel_async(store: OutboxStore, transaction: HistoryTransaction | None, uuid: str | UUID) -> bool:
    """Return whether the message was cancelled in time, without blocking the event loop."""
    if transaction is None or not isinstance(store, SqlOutbox):
        return await asyncio.to_thread(store.cancel, uuid_search(uuid))
    return await writer.cancel_async(transaction.connection, store.namespace, uuid_search(uuid), call="delivery.cancel_delayed")
