"""A session that fails to open on JVM_URL, because of a limit or because of a loss that the client has not reported yet."""

import os
import threading

import jpype
import pytest

from jmsclient import ConnectionLostError, connect
from jmsclient_jvm.context import AUTO, JvmContext
from tests.acceptance import network
from tests.support.waiting import TIMEOUT


@pytest.fixture
def context(monkeypatch):
    """An open connection. Its listener sets `noticed_loss`, but reports nothing until the test ends."""
    contexts, released, java_connect = [], threading.Event(), JvmContext.connect

    def connect_and_record(context):
        context.noticed_loss = threading.Event()
        contexts.append(context)
        java_connect(context)

    monkeypatch.setattr(JvmContext, "connect", connect_and_record)
    monkeypatch.setattr(JvmContext, "_on_exception", lambda context, _: (context.noticed_loss.set(), released.wait(TIMEOUT)))
    with connect(os.environ["JVM_URL"]):
        yield contexts[0]
        released.set()


@pytest.mark.parametrize("has_reserve", [False, True])
def test_loss_is_no_limit(context, has_reserve, caplog):
    if has_reserve:
        assert context.sessions.open_extra(print) is not None
    network.cut()
    assert context.noticed_loss.wait(TIMEOUT)
    with pytest.raises(ConnectionLostError):
        context.sessions.open_extra(print)
    assert not context.is_alive()
    with pytest.raises(jpype.JException):
        context.sessions.open(AUTO)
    assert (context.sessions.has_met_limit, "refused a further session" in caplog.text) == (False, False)


def test_unknown_error_on_a_working_connection_is_a_limit(context, monkeypatch, caplog):
    def refuse(*_):
        raise jpype.JClass(context.api.Message.class_.getPackageName() + ".JMSException")("no more sessions")

    assert context.sessions.open_extra(print) is not None
    with monkeypatch.context() as patch:
        patch.setattr(JvmContext, "create_session", refuse)
        assert (context.sessions.open_extra(print), context.is_alive()) == (None, True)
    assert "refused a further session" in caplog.text
