"""Run with `pytest examples/from_celery`. No broker is needed."""

from pathlib import Path
from unittest.mock import call, patch

import pytest
from welcome import User, sign_up, worker

from jmsclient import connect
from jmsclient.testing import Jms


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Find jmsclient.toml, wherever pytest was started."""
    monkeypatch.chdir(Path(__file__).parent)


def test_failed_mail_is_retried_and_duplicate_is_skipped(jms: Jms) -> None:
    jms.run(worker)
    with patch("welcome.send_mail", side_effect=[ConnectionRefusedError, None]) as send_mail, connect(jms.url) as connection:
        producer = connection.create_session().create_producer()
        for _ in range(2):
            sign_up(producer, User("Ada", "ada@example.com"))
            jms.settled()
    assert send_mail.mock_calls == [call("ada@example.com", "Welcome, Ada!")] * 2
    assert jms.dead_letters == []
