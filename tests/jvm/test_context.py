"""When the failure of a second, prefetching connection ends the main connection, without Java."""

from unittest.mock import MagicMock, Mock

import pytest

from jmsclient.errors import ConnectionLostError
from jmsclient.transport.registry import parse_url
from jmsclient_jvm.context import AUTO, JvmContext


@pytest.fixture
def context(monkeypatch):
    monkeypatch.setattr("jpype.JProxy", lambda _, **members: Mock(**members["dict"]))
    context = JvmContext(parse_url("jvm:?factory=example.Factory"), on_lost=Mock())
    context.api, context.connection, context.prefetching_factory = MagicMock(), Mock(), Mock()
    return context


def report_failure(connection):
    (listener,) = connection.setExceptionListener.call_args.args
    listener.onException(ConnectionLostError("cut"))


def test_failure_after_the_first_session_ends_the_main_connection(context):
    second = context.connect_prefetching(Mock())
    context.create_session(AUTO, second)
    report_failure(second)
    with pytest.raises(ConnectionLostError, match="cut"):
        context.check()


def test_failure_before_the_first_session_only_refuses_that_session(context):
    second = context.connect_prefetching(Mock())
    report_failure(second)
    with pytest.raises(ConnectionLostError, match="cut"):
        context.create_session(AUTO, second)
    assert context.failure is None
