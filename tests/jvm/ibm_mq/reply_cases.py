"""Tests that requests and replies follow IBM MQ's correlation conventions."""

import pytest

from jmsclient import Delivery, Worker
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

PASS_CORREL_ID, REQUEST, REPLY, OWN = 64, 1, 2, b"TERMINAL7".ljust(24, b"\0")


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


def test_request_without_rfh2_accepts_its_shortened_correlation_id(connection, session):
    def answer(request):
        session.create_producer(request.reply_to).send("450", correlation_id=request.correlation_id)

    session.create_consumer("HOST", listener=answer)
    assert connection.request("HOST?targetClient=1", "tea", timeout=30).body == "450"
