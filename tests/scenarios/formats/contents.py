"""The expected contents of the fixtures, and functions that read them."""

import sqlite3
from contextlib import closing

from jmsclient import connect
from jmsclient.history import State
from jmsclient.message import envelope

STORE, HISTORY = "embedded:?store=store.db", "sqlite:history.db"
BODIES = ["plain", b"\0\xff", "grüße"]
PROPERTIES = {"uuid": "order-1", "count": 7, "price": 2.5, "urgent": True}


def query(file, statement):
    with closing(sqlite3.connect(file)) as connection:
        return connection.execute(statement).fetchall()


def drain():
    """Receive all messages of the store, and check that it accepts a new one."""
    with connect(STORE) as connection:
        connection.start()
        session = connection.create_session()
        session.create_producer("orders").send("end")
        consumer, messages = session.create_consumer("orders"), []
        while (message := consumer.receive(30)).body != "end":
            messages.append(message)
    return messages


def check_history(history):
    """Check that the history has the fixture's entries, and that they can still be changed."""
    listed = {report.key: report.state for report in history.reports("orders", on_gap=str)}
    assert (listed["completed"], listed["processing"], listed["parked"]) == ("completed", "abandoned", "parked")
    assert history.lookup("orders", "completed").state is State.COMPLETED
    assert not history.claim("orders", "completed").claimed
    assert history.lookup("orders", "processing").state is State.PROCESSING
    assert history.claim("orders", "processing", take_over=True).claimed
    (parked,) = history.in_doubt()
    assert (parked.id, parked.reason, parked.delivery_count) == ("parked", "crashed", 2)
    content = envelope.decode(parked.envelope)
    assert (content.body(), content.properties()) == ("grüße", PROPERTIES)
    history.decide("orders", "parked", "new", "operator")
    assert "parked" in [entry.id for entry in history.decided("orders")]
