"""Runs the migrations on the database at DATABASE_URL."""

import asyncio
import os

from alembic import context
from models import Base
from sqlalchemy import Connection, NullPool
from sqlalchemy.ext.asyncio import create_async_engine

import jmsclient.contrib.alembic  # noqa: F401  # keeps autogenerate off its tables

URL = os.environ["DATABASE_URL"]


def migrate(connection: Connection | None = None) -> None:
    context.configure(connection, url=URL, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()


async def migrate_online() -> None:
    async with create_async_engine(URL, poolclass=NullPool).connect() as connection:
        await connection.run_sync(migrate)


if context.is_offline_mode():
    migrate()
else:
    asyncio.run(migrate_online())
