"""Runs the migrations on the application's database."""

from alembic import context
from models import Base, engine

import jmsclient.contrib.alembic  # noqa: F401  # keeps autogenerate off its tables

with engine.connect() as connection:
    context.configure(connection, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()
