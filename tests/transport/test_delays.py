"""The warning of delays on ActiveMQ Classic."""

import threading

from jmsclient.transport import delays


def test_scheduler_warning_comes_once(monkeypatch, caplog):
    monkeypatch.setattr(delays, "_first_warning", threading.Lock())
    delays.warn_of_scheduler()
    delays.warn_of_scheduler()
    assert [record.event for record in caplog.records] == ["delay_unconfirmed"]
