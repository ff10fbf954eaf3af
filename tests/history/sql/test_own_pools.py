"""A history on a SQLAlchemy Engine never waits for the engine's pool, reuses its own connections, and closes them."""

import pytest
from sqlalchemy import QueuePool, create_engine, event, text

from jmsclient.history import SqlHistory
from jmsclient.history.sql import own_pools
from jmsclient.history.sql.engine import EngineSource
from jmsclient.history.sql.watchdog import Watchdog
from tests.support.waiting import wait_until


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.real)])
def engine(request, tmp_path):
    """An engine whose only connection the application holds. `opened` and `closed` list the other connections."""
    if request.param == "sqlite":
        url = f"sqlite:///{tmp_path / 'shop.db'}"
    else:
        url = request.getfixturevalue("postgresql_url").replace("postgresql:", "postgresql+psycopg:")
    engine = create_engine(url, pool_size=1, max_overflow=0, pool_timeout=0.01)
    with engine.connect():
        engine.opened, engine.closed = [], []
        event.listen(engine, "connect", lambda connection, record: engine.opened.append(connection))
        event.listen(engine, "close", lambda connection, record: engine.closed.append(connection))
        yield engine
    engine.dispose()


def test_history_reuses_one_connection_beside_a_full_pool_until_it_is_closed(engine, tmp_path):
    with SqlHistory(engine, namespace=tmp_path.name) as history:
        assert history.claim("orders", "first").token
        opened = len(engine.opened)
        assert all(history.claim("orders", str(number)).token for number in range(10))
        assert len(engine.opened) == opened
    assert len(engine.closed) == len(engine.opened)


def test_database_in_memory_keeps_the_engines_connection():
    engine = create_engine("sqlite://", poolclass=QueuePool, pool_size=1, max_overflow=0, connect_args={"check_same_thread": False})
    source = EngineSource(engine, Watchdog(), 1.0)
    with source.transaction(1.0) as driver:
        driver.execute("CREATE TABLE orders (id)")
    with engine.connect() as connection:
        assert connection.execute(text("SELECT count(*) FROM orders")).scalar() == 0
    source.close()
    engine.dispose()


@pytest.mark.slow
def test_idle_connection_is_closed(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(own_pools, "IDLE_TIMEOUT", 0.5)
    with SqlHistory(engine, namespace=tmp_path.name) as history:
        history.claim("orders", "1")
        wait_until(lambda: len(engine.closed) == len(engine.opened) > 0)
        assert history.claim("orders", "2").token
