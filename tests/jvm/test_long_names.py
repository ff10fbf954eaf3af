"""The trial of an extremely long name on a second connection of Qpid JMS or of Artemis's client."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import jpype
import pytest

from jmsclient import Queue
from jmsclient.errors import InvalidDestinationError
from jmsclient_jvm.sending.long_names import MAX_UNTRIED_BYTES, check_name_fits

LONG = "n" * (MAX_UNTRIED_BYTES + 1)


class JavaFailureError(Exception):
    pass


class OperationTimedOutError(JavaFailureError):
    pass


@pytest.fixture(params=["org.apache.qpid.jms", "org.apache.activemq.artemis.jms.client"])
def context(monkeypatch, request):
    monkeypatch.setattr("jmsclient_jvm.sending.long_names.to_java", Mock())
    monkeypatch.setattr(jpype, "JException", JavaFailureError)
    profile = SimpleNamespace(credentials=lambda _: ())
    return SimpleNamespace(vendor=request.param, factory=Mock(), profile=profile, endpoint=None, is_alive=lambda: True)


@pytest.mark.parametrize(
    ("sessions", "is_alive", "is_refused"),
    [
        ([Mock(), JavaFailureError()], True, True),
        ([Mock(), Mock()], True, False),
        ([Mock(), OperationTimedOutError()], True, False),
        ([JavaFailureError()], True, False),
        ([Mock(), JavaFailureError()], False, False),
    ],
    ids=["too long", "fits", "slow broker", "no second connection", "outage"],
)
def test_name_is_refused_only_if_it_ends_its_own_connection_alone(context, sessions, is_alive, is_refused):
    connection = context.factory.createConnection.return_value
    connection.createSession.side_effect = sessions
    context.is_alive = lambda: is_alive
    with pytest.raises(InvalidDestinationError, match="does not fit") if is_refused else nullcontext():
        check_name_fits(context, Queue(LONG))
    connection.close.assert_called_once()


@pytest.mark.parametrize(("vendor", "name"), [("org.apache.qpid.jms", LONG[1:]), ("com.ibm.mq.jms", LONG)], ids=["short", "other"])
def test_other_names_and_clients_get_no_trial(context, vendor, name):
    context.vendor = vendor
    check_name_fits(context, Queue(name))
    context.factory.createConnection.assert_not_called()
