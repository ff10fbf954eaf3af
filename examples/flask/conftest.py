"""Points the application at a test database, and gives each test empty tables."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from alembic import command
from alembic.config import Config

os.environ["DATABASE_URL"] = "sqlite:///test.db"


@pytest.fixture(autouse=True)
def tables() -> Iterator[None]:
    config = Config(Path(__file__).with_name("alembic.ini"))
    command.upgrade(config, "head")
    yield
    command.downgrade(config, "base")
