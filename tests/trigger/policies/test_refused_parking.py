"""A message that the history refuses to park is decided again (TR-34, TR-49, TR-70)."""

from jmsclient import Worker, connect
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import open_history
from tests.support.waiting import wait_until


def test_requeued_dead_letter_runs_when_history_refuses_to_park_it(tmp_path, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.005)
    url, ran, failures = "embedded:refused-parking", [], []
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history, connect(url) as connection:
        real, worker = history.exchange, Worker(url, history=history)

        def exchange(commands):
            if failures:
                raise failures.pop()
            return real(commands)

        @worker.trigger("orders", name="t", history_unavailable="in_doubt", in_progress="in_doubt")
        def book(order: str):
            ran.append(order)
            assert len(ran) > 1

        monkeypatch.setattr(history, "exchange", exchange)
        with worker:
            connection.send("orders", "a")
            wait_until(lambda: worker.triggers["t"].counters["completed"])
            failures.append(HistoryUnavailableError("down"))
            connection.administration.pause_consumption("DLQ")
            connection.administration.move("DLQ", "orders")
            wait_until(lambda: worker.triggers["t"].counters["completed"] == 2)
        assert (ran, failures, history.in_doubt()) == (["a", "a"], [], [])
