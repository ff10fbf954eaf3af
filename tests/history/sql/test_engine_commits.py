"""Tests how a handler's transaction commits on a SQLAlchemy Engine with psycopg (TR-36)."""

from types import SimpleNamespace
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
from sqlalchemy import event
from sqlalchemy.orm import Session, registry

from jmsclient import Worker
from jmsclient.errors import LeaseLostError
from jmsclient.history import Claim, Complete, SqlHistory, State
from jmsclient.testing import ScriptedBackend
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("TR-36")]


@pytest.fixture(params=["READ COMMITTED", "SERIALIZABLE", "AUTOCOMMIT"])
def shop(request, postgresql_url):
    """Provide a history and a table of orders, whose names are checked at the commit and whose ids at once."""
    engine = sqlalchemy.create_engine(postgresql_url.replace(":", "+psycopg:", 1), isolation_level=request.param)
    table = sqlalchemy.Table(
        f"orders_{uuid4().hex}",
        sqlalchemy.MetaData(),
        sqlalchemy.Column("id", sqlalchemy.Integer, primary_key=True),
        sqlalchemy.Column("name", sqlalchemy.Text),
        sqlalchemy.UniqueConstraint("name", deferrable=True, initially="DEFERRED"),
    )
    table.create(engine)
    order = type("Order", (), {})
    registry().map_imperatively(order, table)
    with psycopg.connect(postgresql_url, autocommit=True) as other, SqlHistory(engine, namespace=table.name) as history:

        def ids():
            return [id_ for (id_,) in other.execute(f"SELECT id FROM {table.name} ORDER BY id")]

        yield SimpleNamespace(engine=engine, table=table, order=order, history=history, other=other, ids=ids)
    engine.dispose()


def process(shop, then):
    shop.history.exchange([Claim(trigger="t", id="a", token="mine", lease=TIMEOUT, take_over=True, despite_loss=True)])
    with shop.history.transaction(Complete(trigger="t", id="a", token="mine")) as transaction:
        transaction.connection.execute(shop.table.insert().values(id=1))
        then(transaction.connection)


def test_completion_commits_without_a_separate_round_trip(shop, monkeypatch):
    open_at_commit, rollbacks, commit = [], [], psycopg.Connection.commit

    def record(raw):
        open_at_commit.append(raw.info.transaction_status != psycopg.pq.TransactionStatus.IDLE)
        commit(raw)

    def watch(connection):
        monkeypatch.setattr(connection.connection.driver_connection.__class__, "commit", record)
        event.listen(connection, "rollback", rollbacks.append)
        open_at_commit.clear()

    process(shop, watch)
    assert open_at_commit[-1:] == [False]
    assert (rollbacks, shop.ids(), shop.history.lookup("t", "a").state) == ([], [1], State.COMPLETED)


@pytest.mark.parametrize("target", ["engine", "connection"])
def test_commit_listener_runs_before_the_commit_and_can_prevent_it(shop, target):
    def listen(handler_connection):
        @event.listens_for(shop.engine if target == "engine" else handler_connection, "commit")
        def refuse(connection):
            if connection is handler_connection:
                raise ZeroDivisionError

    event.listen(shop.engine, "begin", lambda _: None)  # a connection sees later listeners only if its engine had one
    with pytest.raises(ZeroDivisionError):
        process(shop, listen)
    assert (shop.ids(), shop.history.lookup("t", "a").state) == ([], State.PROCESSING)


@pytest.mark.parametrize("shop", ["READ COMMITTED", "AUTOCOMMIT"], indirect=True)
def test_lost_lease_commits_nothing(shop):
    take_over = "UPDATE jmsclient_entries SET token = 'other' WHERE namespace = %s"
    with pytest.raises(LeaseLostError):
        process(shop, lambda _: shop.other.execute(take_over, (shop.table.name,)))
    assert shop.ids() == []


def test_last_flush_needs_no_savepoint_and_its_failure_is_the_handlers(shop):
    savepoints, calls = [], []
    event.listen(shop.engine, "savepoint", lambda _, name: savepoints.append(name))

    def book(text: str, session: Session) -> None:
        calls.append(text)
        id_, name = text.split()
        session.add(shop.order(id=int(id_), name=name))

    texts = ["1 first", "1 same-id", "2 first", "3 last"]
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=shop.history)
        worker.trigger("orders", error_destination="queue:///errors")(book)
        with worker:
            for count, text in enumerate(texts, 1):
                backend.deliver("orders", text)
                wait_until(lambda count=count: len(backend.settlements) == count)
    assert (shop.ids(), savepoints, calls) == ([1, 3], [], texts)
    assert [content.body() for content in backend.waiting("queue:///errors")] == texts[1:3]
