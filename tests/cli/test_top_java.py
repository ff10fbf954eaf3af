"""`jmsclient top` does not count the start of Java as a broker that is not responding."""

import json
import threading

from jmsclient import connect
from jmsclient.cli import top
from jmsclient.cli.main import main
from jmsclient.history import open_history


def test_java_client_connects_before_the_timed_query_starts(tmp_path, monkeypatch, capsys):
    history, threads = f"sqlite:{tmp_path}/history.db", []
    with open_history(history) as store:
        store.count_parked()  # creates the file

    def open_connection(*_, request_timeout):
        assert request_timeout == 90
        threads.append(threading.current_thread())
        return connect("embedded:top?private=yes")

    monkeypatch.setattr(top, "open_connection", open_connection)
    assert main(["top", "--url", "artemis://127.0.0.1", "--history", history, "--format=json", "--request-timeout=90"]) == 0
    assert threads == [threading.current_thread()]  # the overview's queries run on other threads
    assert "destinations" in json.loads(capsys.readouterr().out)
