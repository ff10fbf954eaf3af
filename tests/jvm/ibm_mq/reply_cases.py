"""Tests that requests and replies follow IBM MQ's correlation conventions."""

import pytest

from jmsclient import AcknowledgeMode, Delivery, Message, MessageFormatError, Queue, Status, Worker
from jmsclient.history import open_history
from jmsclient.message.envelope import decode
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

PASS_CORREL_ID, REQUEST, REPLY, OWN = 64, 1, 2, b"TERMINAL7".ljust(24, b"\0")
PASS_MSG_ID = 128
each_way_to_send = pytest.mark.parametrize("settings", [{}, {"transacted": True}, {"outbox": True}], ids=str)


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
@each_way_to_send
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


def request_from_java(manager, reply_to, queue="PRICES"):
    """Send a persistent request as another process would, whose temporary queue is only a name."""
    connection = manager().createConnection()
    session = connection.createSession(False, 1)
    request = session.createTextMessage("tea")
    request.setJMSReplyTo(session.createQueue(reply_to))
    session.createProducer(session.createQueue(queue)).send(request, 2, 4, 0)
    connection.close()
    return str(request.getJMSMessageID())


def responder(folder, answer=lambda delivery: delivery.reply("450"), **settings):
    worker = Worker(URL, history=f"sqlite:{folder}/history.db")

    @worker.trigger("PRICES", **settings)
    def quote(delivery: Delivery) -> None:
        answer(delivery)

    return worker


@each_way_to_send
def test_reply_obeys_the_persistence_of_its_reply_to(manager, tmp_path, settings):
    request_from_java(manager, "queue://QM1/AMQ.5F?persistence=1")
    request_from_java(manager, "queue://QM1/ANSWERS")
    with responder(tmp_path, **settings):
        assert wait_until(lambda: manager.get("AMQ.5F")).md().getPersistence() == 0
        assert wait_until(lambda: manager.get("ANSWERS")).md().getPersistence() == 1


def label_and_bytes(manager, queue):
    stored = wait_until(lambda: manager.get(queue))
    return stored.md().getCodedCharSetId(), bytes(stored.data())


@each_way_to_send
@pytest.mark.parametrize(("queue", "rule"), [("ANSWERS", None), ("ANSWERS", "jms"), ("AMQ.5F", None)])
def test_reply_obeys_the_ccsid_of_its_reply_to_or_else_is_utf8(manager, tmp_path, settings, queue, rule):
    texts = ["Zoë", "茶", "tea", "5 €", "end"]
    request_from_java(manager, f"queue://QM1/{queue}?CCSID=500&targetClient=1")
    with responder(tmp_path, lambda delivery: [delivery.reply(text, rule=rule) for text in texts], **settings):
        replies = [label_and_bytes(manager, queue) for _ in texts]
    assert replies == [(1208, text.encode()) if text in ("茶", "5 €") else (500, text.encode("cp500")) for text in texts]
    assert (manager.depth(queue), manager.depth("DLQ")) == (0, 0)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("CCSID=1200&encoding=546", (1200, "\ufefftea".encode("utf-16-le"))),
        ("CCSID=37", (37, "tea".encode("cp037"))),
        ("CCSID=9999", (1208, b"tea")),
        ("priority=3", (1208, b"tea")),
    ],
)
def test_echoed_request_takes_the_ccsid_and_encoding_of_its_reply_to(manager, tmp_path, query, expected):
    request_from_java(manager, f"queue://QM1/ANSWERS?targetClient=1&{query}")
    with responder(tmp_path, lambda delivery: delivery.reply(delivery.message)):
        assert label_and_bytes(manager, "ANSWERS") == expected


def test_only_a_reply_falls_back_to_utf8_in_a_producers_send(manager, connection, session):
    request_from_java(manager, "queue://QM1/LETTERS?CCSID=500&targetClient=1")
    reply_to = session.create_consumer("PRICES").receive(30).reply_to
    session.create_producer(reply_to).send_many(["tea", "茶", "tea"])
    assert [label_and_bytes(manager, "LETTERS")[0] for _ in range(3)] == [500, 1208, 500]
    with pytest.raises(MessageFormatError, match="cannot represent"):
        connection.send("OTHER?CCSID=500", "茶", properties={"JMS_IBM_MsgType": REPLY})


def test_reply_to_a_request_in_ebcdic_stays_utf8(manager, tmp_path):
    put("PRICES", "tea".encode("cp500"), CodedCharSetId=500, ReplyToQ="ANSWERS")
    with responder(tmp_path):
        assert label_and_bytes(manager, "ANSWERS") == (1208, b"450")


def test_parked_request_keeps_that_persistence_outside_its_reply_address(manager, tmp_path):
    id_ = request_from_java(manager, "queue://QM1/AMQ.5F?persistence=1")
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        history.claim("queue:///PRICES", id_, lease=0.0)
        with responder(tmp_path):
            [parked] = wait_until(history.in_doubt)
        assert decode(parked.envelope).header("reply_to") == "queue://QM1/AMQ.5F"
        history.decide(parked.trigger, parked.id, Status.NEW, by="operator")
    with responder(tmp_path):
        assert wait_until(lambda: manager.get("AMQ.5F")).md().getPersistence() == 0


def test_requeued_request_keeps_that_persistence_unless_its_reply_to_changes(manager, connection, session, tmp_path):
    request_from_java(manager, "queue://QM1/AMQ.5F?persistence=1")
    with responder(tmp_path, lambda _: 1 / 0):
        letter = session.create_consumer("DLQ").receive(30)
    assert (type(letter.reply_to), letter.reply_to) == (Queue, Queue("AMQ.5F", queue_manager="QM1"))
    connection.send("PRICES", letter)
    connection.send("PRICES", letter, reply_to="ANSWERS", properties={"uuid": "other"})
    with responder(tmp_path):
        assert wait_until(lambda: manager.get("AMQ.5F")).md().getPersistence() == 0
        assert wait_until(lambda: manager.get("ANSWERS")).md().getPersistence() == 1


@each_way_to_send
@pytest.mark.parametrize(("queue", "rule"), [("AMQ.5F", None), ("AMQ.5F", "jms"), ("DYNAMIC.5F", None)])
def test_refused_persistent_replies_are_each_sent_once_as_non_persistent(manager, tmp_path, settings, queue, rule):
    runs = []

    def answer(delivery):
        runs.append(delivery.attempt)
        for number in range(6):
            delivery.reply(f"part {number}", rule=rule, persistent=number % 3 != 1)

    request_from_java(manager, f"queue://QM1/{queue}")
    with responder(tmp_path, answer, **settings):
        wait_until(lambda: manager.depth(queue) >= 6)
    assert [bytes(manager.get(queue).data())[-1:] for _ in range(6)] == [b"%d" % number for number in range(6)]
    assert (runs, manager.depth(queue), manager.depth("DLQ")) == ([1], 0, 0)


@each_way_to_send
def test_reply_to_a_queue_deleted_while_open_is_dropped(manager, tmp_path, caplog, settings):
    runs = []
    with responder(tmp_path, lambda delivery: runs.append(delivery.reply("450")), **settings):
        request_from_java(manager, "queue://QM1/AMQ.5F")
        wait_until(lambda: manager.get("AMQ.5F"))
        manager.missing.add("AMQ.5F")
        for queue in ("AMQ.5F", "AMQ.60"):
            request_from_java(manager, f"queue://QM1/{queue}")
        wait_until(lambda: "is dropped" in caplog.text and manager.get("AMQ.60"))
    assert "In Doubt" not in caplog.text
    assert (len(runs), manager.depth("PRICES"), manager.depth("DLQ")) == (3, 0, 0)


def test_persistent_send_to_a_dynamic_queue_names_the_remedy(connection):
    with pytest.raises(MessageFormatError, match=r"2048 .*persistent=False"):
        connection.send("AMQ.5F", "450")


@each_way_to_send
@pytest.mark.parametrize(("queue", "rule"), [("AMQ.5F", None), ("CSQ.5F", "jms")])
def test_late_reply_to_a_dynamic_queue_is_dropped(manager, tmp_path, caplog, settings, queue, rule):
    manager.missing.add(queue)
    request_from_java(manager, f"queue://QM1/{queue}?persistence=1")
    with responder(tmp_path, lambda delivery: delivery.reply("450", rule=rule), **settings):
        wait_until(lambda: "is dropped" in caplog.text)
    assert "In Doubt" not in caplog.text
    assert (manager.depth("PRICES"), manager.depth("DLQ")) == (0, 0)


@pytest.mark.parametrize(
    ("reply_to", "is_reply"),
    [("QM1/SHOP.5F", True), ("QM1/AMQ.FORBIDDEN", True), ("UNKNOWN/AMQ.5F", True), ("QM1/AMQ.5F", False)],
)
def test_other_refused_sends_park_their_request(manager, tmp_path, reply_to, is_reply):
    manager.missing.addAll(["SHOP.5F", "AMQ.5F"])
    manager.forbidden.add("AMQ.FORBIDDEN")
    request_from_java(manager, f"queue://{reply_to}?persistence=1")
    worker = responder(tmp_path, lambda delivery: delivery.reply("450") if is_reply else delivery.send("AMQ.5F", "450"))
    with open_history(f"sqlite:{tmp_path}/history.db") as history, worker:
        [parked] = wait_until(history.in_doubt)
    assert (parked.reason, manager.depth("PRICES"), manager.depth("DLQ")) == ("send_in_doubt", 0, 0)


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
