"""`createSession` fails on JVM_URL with a plain JMSException, which can mean a limit or a lost connection."""

import math
import os
import threading
from contextlib import contextmanager, nullcontext
from itertools import cycle
from types import SimpleNamespace

import jpype
import pytest

from jmsclient import ConnectionLostError, ResourceAllocationError, connect
from jmsclient_jvm import session_supply
from jmsclient_jvm.context import AUTO, TRANSACTED, JvmContext
from jmsclient_jvm.profiles.activemq import OpenWireProfile
from jmsclient_jvm.receivers.automatic import BrowsingReceiver
from tests.acceptance import network
from tests.support.waiting import TIMEOUT

URL = os.environ["JVM_URL"]


def refusal(context, text="no session"):
    return jpype.JClass(context.api.Message.class_.getPackageName() + ".JMSException")(text)


@pytest.fixture
def context(monkeypatch):
    contexts, java_connect = [], JvmContext.connect
    monkeypatch.setattr(JvmContext, "connect", lambda context: (contexts.append(context), java_connect(context)))
    with connect(URL):
        yield contexts[0]


@contextmanager
def refusing(context, while_=lambda: True, text="no session 17"):
    create_session = context.create_session

    def refuse(mode):
        if while_():
            raise refusal(context, text)
        return create_session(mode)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(context, "create_session", refuse)
        yield


def test_refusal_alone_does_not_show_that_the_connection_works(context):
    with refusing(context):
        assert context.sessions.open_extra(print) is None
        assert not context.is_alive()
        with pytest.raises(jpype.JException):
            context.sessions.open(AUTO)


def test_session_that_opens_after_a_refusal_proves_only_that_limit(context, monkeypatch):
    with refusing(context):
        assert context.sessions.open_extra(print) is None
    context.sessions.open(AUTO)
    with refusing(context, text="the server has gone"):
        assert not context.is_alive()
    monkeypatch.setattr(context.sessions, "_retry_at", 0.0)
    with refusing(context, text="no session 18"):
        assert context.is_alive()
        with pytest.raises(ResourceAllocationError):
            context.sessions.open(AUTO)


def test_named_loss_counts_as_a_limit_only_while_that_is_proven_and_met(context, monkeypatch):
    monkeypatch.setattr(OpenWireProfile, "error", lambda _, exception, text: ConnectionLostError(text))
    with refusing(context), pytest.raises(ConnectionLostError):
        context.sessions.open_extra(print)
    context.sessions.open(AUTO)
    with refusing(context):
        assert not context.is_alive()
        monkeypatch.setattr(context.sessions, "_retry_at", math.inf)
        assert context.is_alive()


def test_session_that_was_requested_before_the_refusal_proves_nothing(context, monkeypatch):
    create_session = context.create_session

    def answer_late(mode):
        session = create_session(mode)
        with refusing(context):
            assert context.sessions.open_extra(print) is None
        return session

    with monkeypatch.context() as patch:
        patch.setattr(context, "create_session", answer_late)
        context.sessions.open(AUTO)
    with refusing(context):
        assert not context.is_alive()


def test_unproven_limit_still_makes_room_for_a_required_session(context):
    unused_senders = ["sender"]
    context.sessions.senders.add(lambda: bool(unused_senders and unused_senders.pop()))
    with refusing(context, while_=lambda: unused_senders):
        assert context.sessions.open(AUTO) is not None


def test_refusal_is_a_loss_if_the_reserve_session_fails(context, caplog):
    assert context.sessions.open_extra(print) is not None
    context.sessions._reserve.close()
    with refusing(context), pytest.raises(ConnectionLostError):
        context.sessions.open_extra(print)
    assert "refused a further session" not in caplog.text


def test_timeout_is_a_loss(context, monkeypatch):
    def time_out(_):
        raise refusal(context, "Request timed out")

    monkeypatch.setattr(context, "create_session", time_out)
    monkeypatch.setattr(session_supply, "WAIT_INTERVAL", None)  # no attempt is repeated
    with pytest.raises(jpype.JException):
        context.sessions.open(AUTO)


@pytest.mark.parametrize(
    ("refusals", "named", "has_transactions"),
    [(1, None, True), (2, None, False), (2, ConnectionLostError, None), (2, ResourceAllocationError, None)],
)
def test_only_a_repeated_unnamed_refusal_means_no_transactions(monkeypatch, refusals, named, has_transactions):
    create_session, remaining = JvmContext.create_session, iter(range(refusals, 0, -1))

    def refuse_transactions(context, mode):
        if mode == TRANSACTED and next(remaining, 0):
            raise refusal(context)
        return create_session(context, mode)

    monkeypatch.setattr(JvmContext, "create_session", refuse_transactions)
    monkeypatch.setattr(OpenWireProfile, "error", lambda _, exception, text: named and named(text))
    if named:
        with pytest.raises(ConnectionLostError):
            connect(URL)
    else:
        with connect(URL) as connection:
            assert connection.capabilities.transactions is has_transactions


def test_failure_of_every_kind_of_session_teaches_nothing(monkeypatch):
    create_session, remaining = JvmContext.create_session, [True, True]

    def fail_twice(context, mode):
        if remaining and remaining.pop():
            raise refusal(context)
        return create_session(context, mode)

    monkeypatch.setattr(JvmContext, "create_session", fail_twice)
    with pytest.raises(ConnectionLostError):
        connect(URL)


def test_browser_does_not_take_a_pause_for_the_end(monkeypatch):
    def open_with_pauses(receiver):
        open_browser(receiver)
        messages, answers = receiver._messages, cycle([False, True])
        receiver._messages = SimpleNamespace(
            hasMoreElements=lambda: next(answers) and messages.hasMoreElements(), nextElement=messages.nextElement
        )

    open_browser = BrowsingReceiver.open
    monkeypatch.setattr(BrowsingReceiver, "open", open_with_pauses)
    with connect(URL) as connection:
        session = connection.create_session()
        session.create_producer("paused").send_many(["1", "2", "3"])
        assert [message.text for message in session.create_browser("paused")] == ["1", "2", "3"]


def test_browser_does_not_take_an_unreported_loss_for_the_end(monkeypatch):
    def end_silently(receiver):
        network.cut()
        assert noticed.wait(TIMEOUT)
        receiver._messages = SimpleNamespace(hasMoreElements=lambda: False)
        fetch(receiver)

    fetch, noticed = BrowsingReceiver._fetch, threading.Event()
    monkeypatch.setattr(JvmContext, "_on_exception", lambda *_: noticed.set())
    monkeypatch.setattr(BrowsingReceiver, "_fetch", end_silently)
    with connect(URL) as connection, pytest.raises(ConnectionLostError):
        list(connection.create_session().create_browser("browsed"))


@pytest.mark.parametrize("is_lost", [False, True])
def test_browsers_own_session_decides_after_an_unproven_refusal(monkeypatch, is_lost):
    def fetch_at_limit(receiver):
        if is_lost:
            assert not receiver._messages.hasMoreElements()  # Classic's browser would wait forever on a closed session
            receiver._messages = SimpleNamespace(hasMoreElements=lambda: False)
            receiver._slot.session.close()
        with refusing(receiver._context):
            fetch(receiver)

    fetch = BrowsingReceiver._fetch
    monkeypatch.setattr(BrowsingReceiver, "_fetch", fetch_at_limit)
    with connect(URL) as connection, pytest.raises(ConnectionLostError) if is_lost else nullcontext():
        assert list(connection.create_session().create_browser("browsed")) == []
