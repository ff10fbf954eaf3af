"""Alembic support. Before Alembic 1.18, import this package in `env.py`, so that autogenerate leaves our tables alone."""

from jmsclient.contrib.alembic import autogenerate
from jmsclient.contrib.alembic.operations import create_tables, drop_tables

__all__ = ["create_tables", "drop_tables"]

autogenerate.ignore_our_tables()
