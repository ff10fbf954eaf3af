"""Workers that relay one outbox to different brokers are warned."""

import json
import logging
from unittest.mock import Mock

import pytest

from jmsclient import HistoryUnavailableError, Worker, WorkerOptions
from jmsclient.events import subscribe
from jmsclient.history import open_history
from jmsclient.history.notices import HEARTBEATS, Notice
from jmsclient.worker import shared_outboxes
from jmsclient.worker.shared_outboxes import SharedOutboxCheck
from tests.support.waiting import wait_until

OLD_RECORD = {"status": {"owner": "elsewhere"}, "interval": 5}
RECORD = {**OLD_RECORD, "brokers": ["south:1"], "outboxes": ["quotes"]}


@pytest.fixture
def warned():
    events = []
    unsubscribe = subscribe(lambda event: event.name == "outbox_brokers_differ" and events.append(event))
    yield events
    unsubscribe()


@pytest.mark.parametrize(
    ("record", "age", "warnings"),
    [
        (RECORD, 1, 1),
        (RECORD, 16, 0),
        ({**RECORD, "interval": 60}, 50, 1),
        ({**RECORD, "brokers": ["south:1", "north:1"]}, 1, 0),
        ({**RECORD, "brokers": []}, 1, 0),
        ({**RECORD, "outboxes": ["orders"]}, 1, 0),
        ({**RECORD, "brokers": 7}, 1, 0),
        (OLD_RECORD, 1, 0),
        ("no heartbeat", 1, 0),
    ],
)
def test_only_a_live_relay_without_a_common_server_is_reported_and_only_once(warned, record, age, warnings):
    notices = [Notice(name, json.dumps(record), age) for name in "ab"]
    board = Mock(read=Mock(side_effect=[HistoryUnavailableError("down"), notices, notices]))
    check = SharedOutboxCheck(board, ["north:1", "north:2"], ["quotes"])
    for _ in range(3):
        check.check()
    assert len(warned) == warnings


@pytest.mark.parametrize(("brokers", "outboxes", "period"), [([], ["quotes"], 60), (["a:1"], [], 60), (["a:1"], ["quotes"], -1)])
def test_heartbeats_are_not_read_without_need(monkeypatch, brokers, outboxes, period):
    monkeypatch.setattr(shared_outboxes, "CHECK_PERIOD", period)
    board = Mock()
    SharedOutboxCheck(board, brokers, outboxes).check()
    board.read.assert_not_called()


def test_workers_warn_only_of_the_outbox_in_their_shared_history(tmp_path, monkeypatch, warned):
    monkeypatch.setattr("jmsclient.worker.run.broker_servers", lambda urls: [f"{urls.endpoints[0].address}:1"])
    shared = f"sqlite:{tmp_path}/shared.db"

    def answer(request: str): ...

    def create_worker(site):
        worker = Worker(f"embedded:{site}", name="shop", history=shared, options=WorkerOptions(heartbeat_interval=0.02))
        worker.trigger("quotes", name="quotes", outbox=True)(answer)
        worker.trigger("plain")(answer)
        worker.trigger("separate", outbox=True, history=f"sqlite:{tmp_path}/{site}.db")(answer)
        return worker

    with create_worker("north"), create_worker("south"), open_history(shared, namespace="shop") as history:
        wait_until(lambda: len(warned) >= 2)
        assert [json.loads(notice.text)["outboxes"] for notice in history.notices.read(HEARTBEATS)] == [["quotes"]] * 2
    assert [(event.level, event.fields["trigger"]) for event in warned] == [(logging.WARNING, "quotes")] * 2
    assert all(words in warned[0].text for words in ("'quotes'", "north:1", "south:1", "harmless"))
