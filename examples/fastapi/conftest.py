"""Gives each test empty tables in the database at TEST_DATABASE_URL."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from alembic import command
from alembic.config import Config

os.environ["DATABASE_URL"] = os.environ["TEST_DATABASE_URL"]
os.environ["SENTRY_DSN"] = ""


@pytest.fixture(autouse=True)
def tables() -> Iterator[None]:
    config = Config(toml_file=Path(__file__).with_name("pyproject.toml"))
    command.upgrade(config, "head")
    yield
    command.downgrade(config, "base")
