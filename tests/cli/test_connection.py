"""The commands pass `--request-timeout` to their connection."""

from unittest.mock import Mock

import pytest

from jmsclient import ConnectionLostError
from jmsclient.cli.main import main


@pytest.mark.parametrize("command", ["browse orders", "send orders tea", "dead-letters list"])
def test_request_timeout_is_checked_and_used(monkeypatch, command):
    monkeypatch.setattr("jmsclient.connect", connect := Mock(side_effect=ConnectionLostError("refused")))
    arguments = [*command.split(), "--url", "amqp://broker.invalid", "--request-timeout"]
    assert [main([*arguments, seconds]) for seconds in ("0", "nan", "90")] == [2, 2, 1]
    assert connect.call_args.kwargs == {"request_timeout": 90}
