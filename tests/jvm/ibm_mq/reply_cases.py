"""Tests that requests and replies follow IBM MQ's correlation conventions."""

import pytest

from jmsclient import AcknowledgeMode, Delivery, Message, Worker
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

PASS_CORREL_ID, REQUEST, REPLY, OWN = 64, 1, 2, b"TERMINAL7".ljust(24, b"\0")
PASS_MSG_ID = 128


@pytest.mark.parametrize(("correl_id", "report"), [(bytes(24), 0), (OWN, PASS_CORREL_ID), (OWN, 0)])
def test_native_requester_receives_requested_correl_id(manager, correl_id, report):
    worker = Worker(URL)

    @worker.trigger("PRICES")
    def quote(article: str, delivery: Delivery) -> None:
        delivery.reply("450")

    request = put("PRICES", "tea", Format="MQSTR   ", MsgType=REQUEST, ReplyToQ="ANSWERS", CorrelId=correl_id, Report=report)
    with worker:
        reply = wait_until(lambda: manager.get("ANSWERS")).md()
    assert bytes(reply.getCorrelId()) == (OWN if report else bytes(request.getMsgId()))
    assert (reply.getMsgType(), reply.getFormat()) == (REPLY, "MQSTR   ")


@pytest.mark.parametrize("report", [0, PASS_MSG_ID])
@pytest.mark.parametrize("settings", [{}, {"transacted": True}, {"outbox": True}], ids=str)
def test_reply_has_the_requests_msg_id_if_asked(manager, tmp_path, report, settings):
    worker = Worker(URL, history=f"sqlite:{tmp_path}/history.db" if "outbox" in settings else None)

    @worker.trigger("PRICES", **settings)
    def quote(article: str, delivery: Delivery) -> None:
        delivery.reply("450")

    request = put("PRICES", "tea", MsgType=REQUEST, ReplyToQ="ANSWERS", Report=report)
    with worker:
        reply = wait_until(lambda: manager.get("ANSWERS")).md()
    assert (bytes(reply.getMsgId()) == bytes(request.getMsgId())) == bool(report)
    assert (bytes(reply.getCorrelId()), reply.getMsgType(), reply.getFormat()) == (bytes(request.getMsgId()), REPLY, "MQSTR   ")


def test_echoed_request_passes_its_msg_id_but_no_other_field_to_a_temporary_queue(session):
    worker, answers = Worker(URL), session.create_temporary_queue()

    @worker.trigger("ECHO?mdReadEnabled=true")
    def echo(message: Message, delivery: Delivery) -> None:
        delivery.reply(message)

    request = Message("tea", reply_to=answers, properties={"JMS_IBM_Report_Pass_Msg_ID": PASS_MSG_ID})
    message_id = session.create_producer("ECHO").send(request)
    with worker:
        reply = session.create_consumer(answers).receive(30)
    assert (reply.message_id, reply.correlation_id, reply.properties["JMS_IBM_MsgType"]) == (message_id, message_id, REPLY)


def test_request_without_rfh2_accepts_its_shortened_correlation_id(connection, session):
    def answer(request):
        session.create_producer(request.reply_to).send("450", correlation_id=request.correlation_id)

    session.create_consumer("HOST", listener=answer)
    assert connection.request("HOST?targetClient=1", "tea", timeout=30).body == "450"


@pytest.mark.parametrize("transacted", [False, True])
def test_cached_senders_give_way_at_maxhands(manager, transacted):
    manager.maxHandles.set(3)
    worker, queues = Worker(URL), [f"REPLY.{number}" for number in range(15)]

    @worker.trigger("PRICES", transacted=transacted)
    def quote(article: str, delivery: Delivery) -> None:
        delivery.reply("450")

    for queue in queues * 2:
        put("PRICES", "tea", ReplyToQ=queue)
    with worker:
        wait_until(lambda: all(manager.depth(queue) == 2 for queue in queues))


def test_producers_give_way_to_a_consumer_at_maxhands(manager, connection):
    manager.maxHandles.set(2)
    put("ANSWERS", "450")
    with connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        for queue in "AB":
            session.create_producer(queue).send("tea")
        assert session.create_consumer("ANSWERS").receive(30).body == "450"
        session.commit()
    assert (manager.depth("A"), manager.depth("B")) == (1, 1)
