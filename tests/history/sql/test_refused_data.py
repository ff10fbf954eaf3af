"""Tests that data which PostgreSQL rejects fails only its own message, and that a SQL_ASCII database works."""

import secrets
from uuid import uuid4

import psycopg
import pytest

from jmsclient import Delivery, HistorySetupError, Worker, connect
from jmsclient.errors import HistoryDataError, HistoryUnavailableError
from jmsclient.history import Complete, HistoryTransaction, SqlHistory, open_history
from jmsclient.history.commands import Outgoing

pytestmark = pytest.mark.real


@pytest.fixture
def database(postgresql_url, encoding):
    name = f"t{uuid4().hex}"
    with psycopg.connect(postgresql_url, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
        yield f"{postgresql_url.rpartition('/')[0]}/{name}"
        admin.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.mark.parametrize(
    ("encoding", "key", "reply_to", "is_refused"),
    [
        pytest.param("LATIN1", "5 €", "replies", True, id="key outside the encoding"),
        pytest.param("UTF8", "odd", secrets.token_hex(3000), True, id="destination too long for the index"),
        pytest.param("SQL_ASCII", "5 €", "replies", False, id="SQL_ASCII"),
    ],
)
def test_refused_data_does_not_block_other_messages(database, key, reply_to, is_refused):
    url = f"embedded:{uuid4().hex}"
    worker = Worker(url, history=database)

    @worker.trigger("requests", concurrency=4, outbox=True, id_from="body.key")
    def answer(request: dict, delivery: Delivery):
        delivery.send(delivery.message.properties["answer_to"], request["key"])

    ordinary = [f"order-{number}" for number in range(10)]
    with connect(url) as connection:
        connection.send("requests", {"key": key}, properties={"answer_to": reply_to})
        for other in ordinary:
            connection.send("requests", {"key": other}, properties={"answer_to": "replies"})
        session = connection.create_session()
        replies, dead_letters = session.create_consumer("replies"), session.create_consumer("DLQ")
        expected = ordinary if is_refused else [*ordinary, key]
        with worker:
            assert sorted(replies.receive(30).body for _ in expected) == sorted(expected)
            if is_refused:
                dead_letter = dead_letters.receive(30)
                reason = "history_refused" if reply_to == "replies" else "in_doubt: send_refused"  # only the latter has run
                assert (dead_letter.body, dead_letter.properties["JMS_jmsclient_reason"]) == ({"key": key}, reason)
        assert (replies.receive(0), dead_letters.receive(0)) == (None, None)


@pytest.mark.parametrize("encoding", ["UTF8"])
def test_deferred_constraint_fails_only_its_message(database):
    url = f"embedded:{uuid4().hex}"
    worker = Worker(url, history=database)

    @worker.trigger("orders", outbox=True)
    def book(number: str, transaction: HistoryTransaction, delivery: Delivery):
        transaction.connection.execute("INSERT INTO orders VALUES (%s)", (number,))
        delivery.send("booked", number)

    with psycopg.connect(database) as admin:
        admin.execute("CREATE TABLE orders (number TEXT UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    with connect(url) as connection, worker:
        for number in "112":
            connection.send("orders", number)
        session = connection.create_session()
        booked, dead_letter = session.create_consumer("booked"), session.create_consumer("DLQ").receive(30)
        assert [booked.receive(30).body for _ in range(2)] == ["1", "2"]
    assert (dead_letter.body, dead_letter.properties["JMS_jmsclient_reason"]) == ("1", "history_refused")


def refuse(database, table, when, code="P0001", condition="true"):
    with psycopg.connect(database) as admin:
        body = f"BEGIN IF {condition} THEN RAISE EXCEPTION 'refused' USING ERRCODE = '{code}'; END IF; RETURN NEW; END"
        admin.execute(f"CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ {body} $$")
        admin.execute(
            f"CREATE CONSTRAINT TRIGGER refuse AFTER INSERT OR UPDATE ON {table} {when} FOR EACH ROW EXECUTE FUNCTION refuse()"
        )


@pytest.mark.parametrize("encoding", ["UTF8"])
@pytest.mark.parametrize("sends", [False, True], ids=["one round trip", "separate commit"])
@pytest.mark.parametrize(
    ("code", "is_refusal"),
    [("P0001", True), ("LG001", True), ("38000", True), ("3F000", False), ("53100", False), ("40001", False)],
)
def test_constraint_trigger_at_a_handlers_commit_refuses_its_data(database, sends, code, is_refusal):
    with psycopg.connect(database) as admin:
        admin.execute("CREATE TABLE orders (number TEXT)")
    refuse(database, "orders", "INITIALLY DEFERRED", code)
    with open_history(database) as history:
        outgoing = [Outgoing("queue:///booked", "", b"1")] if sends else []
        completion = Complete(trigger="t", id="1", token=history.claim("t", "1").token, outgoing=outgoing)
        with pytest.raises(HistoryUnavailableError) as raised, history.transaction(completion) as transaction:
            transaction.connection.execute("INSERT INTO orders VALUES ('1')")
    assert isinstance(raised.value, HistoryDataError) == is_refusal


@pytest.mark.parametrize("encoding", ["UTF8"])
def test_trigger_on_the_historys_own_table_is_an_outage(database):
    with open_history(database) as history:
        completion = Complete(trigger="t", id="1", token=history.claim("t", "1").token)
        refuse(database, "jmsclient_entries", "")
        with pytest.raises(HistoryUnavailableError) as in_transaction, history.transaction(completion):
            pass
        with pytest.raises(HistoryUnavailableError) as in_claim:
            history.claim("t", "2")
    assert (in_transaction.type, in_claim.type) == (HistoryUnavailableError, HistoryUnavailableError)


@pytest.mark.parametrize("encoding", ["SQL_ASCII"])
def test_connection_without_text_encoding_error_mentions_client_encoding(database):
    with SqlHistory(lambda: psycopg.connect(database)) as history, pytest.raises(HistorySetupError, match="client_encoding"):
        history.statistics()
