"""Tests handlers that take a SQLAlchemy `Session`, and the histories that each kind of transaction requires (TR-36)."""

import functools
import itertools
from contextlib import ExitStack

import pytest
from sqlalchemy import Connection, create_engine, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from jmsclient import ConfigurationError, Retry, Worker
from jmsclient.history import HistoryTransaction, SqlHistory

pytestmark = pytest.mark.rule("TR-36")


class Base(DeclarativeBase):
    pass


class Booking(Base):
    __tablename__ = "bookings"
    name: Mapped[str] = mapped_column(primary_key=True)


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop.db'}")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def process(jms, engine):
    """Yield a function that runs a handler for some orders, and returns the bookings and the dead letters."""

    def process(handler, *orders, **settings):
        worker = Worker(history=history)
        worker.trigger("orders", **settings)(handler)
        for order in orders:
            jms.send("orders", order)
        jms.run(worker, history=history)
        jms.settled()
        jms.stop()
        with Session(engine) as session:
            return sorted(session.scalars(select(Booking.name))), [message.body for message in jms.dead_letters]

    with SqlHistory(engine) as history:
        yield process


def test_session_is_flushed_and_a_failed_flush_fails_the_message(process):
    def book(session: Session, order: str):
        session.add(Booking(name=order[0]))

    assert process(book, "a", "a again", "b") == (["a", "b"], ["a again"])


def test_handlers_own_commit_is_undone_if_it_raises_later(process):
    def book(order: str, session: Session):
        with session.begin():
            session.add(Booking(name=order))
        session.add(Booking(name=f"{order} again"))
        session.commit()
        assert order == "b"

    assert process(book, "a", "b") == (["b", "b again"], ["a"])


def test_handlers_own_rollback_keeps_the_transaction_open(process):
    def book(order: str, session: Session):
        try:
            session.add(Booking(name="first"))
            session.commit()
        except IntegrityError:
            session.rollback()
        session.add(Booking(name=order))

    assert process(book, "a", "b") == (["a", "b", "first"], [])


@pytest.mark.parametrize("commit", [Connection.commit, lambda connection: connection.exec_driver_sql("COMMIT")])
def test_handler_that_commits_the_sessions_connection_does_not_run_again(process, commit):
    def book(order: str, session: Session):
        session.add(Booking(name=f"run {next(runs)}"))
        session.flush()
        commit(session.connection())

    runs = itertools.count(1)
    assert process(book, "a", retry=Retry(times=1, on=(Exception,), first=0.01)) == (["run 1"], ["a"])


def test_batch_gets_one_session_of_the_annotated_class_on_the_transactions_connection(process):
    class ShopSession(Session):
        pass

    def book(orders: list[str], session: ShopSession, transaction: HistoryTransaction):
        assert type(session) is ShopSession
        assert session.connection() is transaction.connection
        session.add_all(Booking(name=order) for order in orders)
        assert "b" not in orders

    assert process(book, "a", "b", "c", batch=3) == (["a", "c"], ["b"])


def test_session_that_the_application_has_bound_is_left_alone(jms):
    def book(first: Session, order: str, *, second: Session):
        sessions.append((first, second))

    sessions, own = [], Session()
    worker = Worker(history="memory:")
    worker.trigger("orders")(functools.partial(book, own, second=own))
    jms.run(worker)
    jms.send("orders", "a")
    jms.settled()
    assert sessions == [(own, own)]


def plain_transaction(order: str, transaction: HistoryTransaction): ...
def plain_session(order: str, session: Session): ...
def plain_async_session(order: str, session: AsyncSession): ...
def two_sessions(first: Session, second: Session): ...
async def async_transaction(order: str, transaction: HistoryTransaction): ...
async def async_session(order: str, session: AsyncSession): ...
async def async_plain_session(order: str, session: Session): ...


@pytest.mark.parametrize(
    ("handler", "source", "message"),
    [
        (plain_transaction, "async engine", "requires `async def`"),
        (plain_session, "async engine", r"requires history=SqlHistory\(engine\)"),
        (plain_session, "memory:", r"requires history=SqlHistory\(engine\)"),
        (plain_async_session, "async engine", "an AsyncSession requires `async def`"),
        (two_sessions, "engine", "only one parameter"),
        (async_transaction, "engine", r"requires a postgresql:// history or SqlHistory\(async_engine\)"),
        (async_session, "engine", r"requires history=SqlHistory\(async_engine\)"),
        (async_plain_session, "engine", "would block the event loop"),
    ],
)
def test_handler_that_does_not_suit_its_history_is_rejected(engine, handler, source, message):
    engines = {"engine": engine, "async engine": create_async_engine("postgresql+psycopg://")}  # which never connects
    with ExitStack() as stack:
        worker = Worker("embedded:", history=stack.enter_context(SqlHistory(engines[source])) if source in engines else source)
        with pytest.raises(ConfigurationError, match=message):  # noqa: PT012  # either step may detect it
            worker.trigger("orders")(handler)
            stack.enter_context(worker)
