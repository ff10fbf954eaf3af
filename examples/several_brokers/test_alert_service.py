"""Run with `pytest examples/several_brokers`. The router does not depend on a broker, so one test broker is enough."""

import pytest
from alert_service import router

from jmsclient import Worker
from jmsclient.testing import Jms


def test_repeated_alert_is_shown_once(jms: Jms, capsys: pytest.CaptureFixture[str]) -> None:
    worker = Worker(history="memory:")
    worker.include(router)
    jms.run(worker)
    for number in ("1", "1", "2"):
        jms.send("alerts", {"id": number, "text": "disk full"})
    jms.settled()
    assert capsys.readouterr().out.splitlines() == ["alert 1: disk full", "alert 2: disk full"]
