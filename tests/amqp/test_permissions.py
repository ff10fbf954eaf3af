"""Tests that a missing permission raises an immediate, clear error and leaves the session usable.

`test_rabbitmq.py` covers RabbitMQ, and `test_brokers.py` covers Artemis.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from typing import Any

import pytest

import jmsclient
from jmsclient import events
from jmsclient.errors import ConfigurationError, SendError
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker
RESTRICTED_USER = "poor"
"""A user on both brokers who has the default password and may use only the `live.` queues."""


@pytest.mark.parametrize("broker", ["broker_j", "classic"])
def test_unauthorized_access_raises_promptly_and_keeps_session_usable(broker: str, request: pytest.FixtureRequest) -> None:
    running: Any = request.getfixturevalue(broker)
    lost: list[str] = []
    unsubscribe = events.subscribe(lambda event: lost.append(event.text) if event.name == "link_lost" else None)
    others, mine = f"q.{secrets.token_hex(4)}", f"live.{secrets.token_hex(4)}"
    with jmsclient.connect(running.url, username=RESTRICTED_USER, request_timeout=TIMEOUT) as connection:
        session = connection.create_session()
        attempts: list[Callable[[], object]] = [
            lambda: session.create_consumer(others),
            lambda: list(session.create_browser(others)),
            lambda: session.create_producer(others).send("x"),  # one broker refuses the message, not the link
        ]
        for forbidden in attempts:
            start = time.monotonic()
            with pytest.raises((ConfigurationError, SendError), match="check this user's permissions") as caught:
                forbidden()
            assert time.monotonic() - start < TIMEOUT / 2, "it did not say so, a time-out did"
            assert running.password not in str(caught.value)
        session.create_producer(mine).send("mine")
        message = session.create_consumer(mine).receive(TIMEOUT)
        assert message is not None
        assert message.text == "mine"
    unsubscribe()
    assert lost == []
