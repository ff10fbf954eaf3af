"""A `SqlHistory` in an application's SQLite file leaves the pool's connections unchanged, and opens by its URL."""

import sqlite3
from contextlib import closing

import pytest
import sqlalchemy

from jmsclient import StoreError, StoreFormatError
from jmsclient.cli.main import main
from jmsclient.history import SqlHistory, open_history


@pytest.mark.parametrize("isolation_level", ["SERIALIZABLE", "AUTOCOMMIT"])
@pytest.mark.parametrize("fails", [False, True])
def test_pooled_connection_keeps_its_busy_timeout(tmp_path, isolation_level, fails):
    settings = {"connect_args": {"timeout": 30}, "pool_size": 1, "max_overflow": 0, "isolation_level": isolation_level}
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db", **settings)
    with SqlHistory(engine) as history:
        history.claim("orders", "17", source="uuid")
        if fails:
            with pytest.raises(KeyError), history._writing():
                raise KeyError
    with engine.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar() == 30_000
    engine.dispose()


@pytest.mark.parametrize("journal_mode", ["delete", "wal"])
def test_url_opens_the_history_in_an_application_file(tmp_path, journal_mode, capsys):
    path = tmp_path / "shop.db"
    with closing(sqlite3.connect(path)) as application:
        application.executescript(f"PRAGMA journal_mode = {journal_mode}; CREATE TABLE orders (id)")
        with pytest.raises(StoreFormatError, match="another program"):
            open_history(f"sqlite:{path}")
        with SqlHistory(lambda: sqlite3.connect(path), namespace="shop") as history:
            history.claim("orders", "17", source="uuid")
        assert main(["history", "stats", "--history", f"sqlite:{path}", "--namespace", "shop"]) == 0
        assert "processing" in capsys.readouterr().out
        with open_history(f"sqlite:{path}", namespace="shop") as history:
            assert history.statistics() == {"processing": 1}


@pytest.mark.parametrize("command", [["in-doubt", "list", "--history"], ["outbox", "list", "--database"]])
def test_missing_absolute_path_is_given_its_relative_spelling(command, capsys):
    assert main([*command, "sqlite:///no-such-folder/shop.db"]) != 0
    assert "write sqlite:no-such-folder/shop.db" in capsys.readouterr().err
    with pytest.raises(StoreError, match=r"write sqlite:no-such-folder/shop\.db"):
        open_history("sqlite:///no-such-folder/shop.db")
