"""The error of a send or commit that lost its connection mentions the size of a large message, and the frame limit."""

from contextlib import ExitStack

import pytest

from jmsclient import AcknowledgeMode, ConnectionLostError, JmsClientError, SendError, TransactionRolledBackError, connect
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.brokers.frame_limit import ORDINARY_SIZE
from jmsclient.transport.reconnect.transport import open_transport
from jmsclient.transport.registry import parse_failover_urls
from tests.support.frame_limit import LARGE, LimitedBackend
from tests.support.waiting import wait_until

HINT = f"a message of {LARGE} bytes may exceed the broker's frame limit"


@pytest.fixture
def backend(monkeypatch):
    with LimitedBackend(monkeypatch) as limited:
        yield limited


@pytest.mark.parametrize(("size", "is_written"), [(ORDINARY_SIZE, True), (LARGE, True), (LARGE, False)])
def test_plain_send(backend, size, is_written):
    backend.limit, backend.is_written = 0, is_written
    with connect(backend.shared_url, request_timeout=0.2) as connection:
        producer = connection.create_session().create_producer("Q")
        backend.refuse_connect(ConnectionLostError("down"))
        with pytest.raises(SendError) as raised:
            producer.send("x" * size)
    assert ("frame limit" in str(raised.value), HINT in str(raised.value)) == (size == LARGE,) * 2


@pytest.mark.parametrize("step", ["later send", "commit", "before the commit"])
def test_transaction_remembers_its_large_message_until_it_ends(backend, step):
    def fail():
        if step == "later send":
            backend.limit = 0
            producer.send("small")
        elif step == "commit":
            error = TransactionRolledBackError("not committed")
            error.__cause__ = ConnectionLostError("closed")
            backend.refuse_commits(error)
        else:
            lost = backend._transports[-1]
            backend.lose_link()
            wait_until(lambda: backend._transports[-1] is not lost)
        session.commit()

    with connect(backend.shared_url) as connection:
        session = connection.create_session(AcknowledgeMode.TRANSACTED)
        producer = session.create_producer("Q")
        for size in (LARGE, 10):
            backend.limit = LARGE
            producer.send("x" * size)
            with pytest.raises(JmsClientError) as raised:
                fail()
            assert (HINT in str(raised.value)) == (size == LARGE)
            session.rollback()


def test_own_connection_goes_to_the_current_broker(backend):
    with ScriptedBackend() as first:
        first.refuse_connect(ConnectionLostError("down"))
        urls = parse_failover_urls(f"failover:({first.url},{backend.url})", client_id="shop")
        with ExitStack() as stack:
            shared = open_transport(urls, None, deadline=None, timeout=None)
            stack.callback(shared.close, None)
            own = shared.open_apart(None, None)
            stack.callback(own.close, None)
            assert backend.own_connections == [own]
