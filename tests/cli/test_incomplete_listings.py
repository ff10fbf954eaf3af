"""A listing that could not read a source prints what it has, and exits with 1."""

import json
from unittest.mock import Mock

import pytest

from jmsclient import HistoryUnavailableError, connect
from jmsclient.cli.main import main
from jmsclient.errors import ConnectionLostError, InvalidDestinationError, JmsClientError, UnsupportedFeatureError
from jmsclient.history import open_history
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.operations.trace import Trace


@pytest.fixture
def history(tmp_path):
    url = f"sqlite:{tmp_path / 'history.db'}"
    with open_history(url) as store:
        store.complete("queue:///orders", "17", source="uuid", token="a")
    return url


@pytest.fixture
def broker(tmp_path):
    url = f"embedded:?store={tmp_path / 'store.db'}"
    with connect(url) as connection:
        connection.send("orders", "tea", properties={"uuid": "17"})
    return url


def test_trace_fails_without_its_history(history, broker, monkeypatch, capsys):
    monkeypatch.setattr(SqliteHistory, "lookup_many", Mock(side_effect=HistoryUnavailableError("it is down")))
    assert main(["trace", "17", "--history", history, "--url", broker]) == 1
    out, err = capsys.readouterr()
    assert ("is visible" in out, "it is down" in err) == (True, True)


@pytest.mark.parametrize(("error", "code"), [(JmsClientError, 1), (InvalidDestinationError, 0), (UnsupportedFeatureError, 0)])
def test_trace_fails_for_a_queue_that_it_should_have_read(history, broker, monkeypatch, capsys, error, code):
    monkeypatch.setattr(Trace, "_search_listing", Mock(side_effect=error("refused")))
    assert main(["trace", "17", "--history", history, "--url", broker]) == code
    out, err = capsys.readouterr()
    assert ("is completed" in out, "orders cannot be browsed: refused" in err) == (True, True)


@pytest.mark.parametrize("option", ["", "?may_forget=yes"])
def test_dead_letter_list_fails_only_for_a_history_that_exists_and_is_unreadable(broker, tmp_path, option):
    file = tmp_path / "history.db"
    arguments = ["dead-letters", "list", "--url", broker, "--history", f"sqlite:{file}{option}"]
    assert main(arguments) == 0
    file.write_bytes(b"damaged" * 1000)
    assert main(arguments) == 1


def test_browse_fails_if_the_broker_shows_only_a_part(broker, monkeypatch, capsys):
    def browse_queue(connection, queue, on_partial, selector):
        on_partial("orders may have more")
        yield from ()

    monkeypatch.setattr("jmsclient.cli.browse.browse_queue", browse_queue)
    assert main(["browse", "orders", "--url", broker]) == 1
    assert "orders may have more" in capsys.readouterr().err


def test_single_print_of_top_fails_without_its_broker(history, monkeypatch, capsys):
    monkeypatch.setattr("jmsclient.cli.top.open_connection", Mock(side_effect=ConnectionLostError("it is down")))
    arguments = ["top", "--url", "amqp://broker.invalid", "--history", history]
    assert main([*arguments, "--format=json"]) == 1
    assert "it is down" in json.loads(capsys.readouterr().out)["destinations"]["error"]
    assert main([*arguments, "--once"]) == 1
