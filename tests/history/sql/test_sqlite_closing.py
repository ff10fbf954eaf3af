"""A SQLite connection is closed before its thread ends, because no other thread may close it."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy

from jmsclient import ConfigurationError
from jmsclient.history import SqlHistory


@pytest.fixture
def tracked():
    class TrackedConnection(sqlite3.Connection):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            self.is_open[self] = True

        def close(self):
            super().close()
            self.is_open[self] = False

    TrackedConnection.is_open = {}
    return TrackedConnection


def test_connection_closes_with_its_thread_although_its_driver_is_referenced(tracked, tmp_path):
    def keep_driver():  # as the traceback of a handler's error does
        with history._source.transaction() as driver:
            return driver

    with SqlHistory(lambda: tracked(tmp_path / "shop.db")) as history:
        with ThreadPoolExecutor(1) as pool:
            driver = pool.submit(keep_driver).result()
            assert tracked.is_open[driver.raw]
        assert not tracked.is_open[driver.raw]


def test_refused_in_memory_engine_keeps_only_the_callers_connection(tracked):
    engine = sqlalchemy.create_engine("sqlite://", connect_args={"factory": tracked})
    with SqlHistory(engine) as history, pytest.raises(ConfigurationError, match="a separate database"):
        history.claim("orders", "1")
    assert list(tracked.is_open.values()) == [True, False]
    engine.dispose()
