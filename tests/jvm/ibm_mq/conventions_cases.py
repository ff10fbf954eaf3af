"""IBM MQ's conventions for destinations, properties and dead letters, as IBM's own classes apply them."""

from types import SimpleNamespace

import jpype
import pytest

from jmsclient import JmsClientError, Message, MessageFormatError, Worker, events
from jmsclient_jvm.profiles import ibm_mq_inquiry
from jmsclient_jvm.profiles.ibm_mq import IbmMqProfile
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

COA, COD, PASS_CORREL_ID = 256, 2048, 64


def failing_worker(queue="ORDERS", **options):
    worker = Worker(URL)

    @worker.trigger(queue, **options)
    def book(order: str):
        raise KeyError("price")

    return worker


def startup_warnings(name, **options):
    emitted = []
    unsubscribe = events.subscribe(emitted.append)
    with failing_worker(**options):
        unsubscribe()
        return [event.text for event in emitted if event.name == name]


@pytest.mark.parametrize(
    ("uri", "topic"),
    [
        ("topic://prices/tea", "prices/tea"),
        ("topic://a/b/#", "a/b/#"),
        ("topic://tea", "tea"),
        ("topic:///prices/tea", "prices/tea"),
    ],
)
def test_whole_topic_uri_path_becomes_topic_string(manager, session, uri, topic):
    session.create_consumer(uri)
    assert manager.lastSource.getBaseTopicName() == topic


def test_topics_that_differ_in_their_first_level_stay_apart(session):
    prices, stock = (session.create_consumer(f"topic://{level}/tea") for level in ("prices", "stock"))
    producer = session.create_producer()
    for level in ("prices", "stock"):
        producer.send(level, destination=f"topic://{level}/tea")
    received = [consumer.receive(30) for consumer in (prices, stock)]
    assert [(message.body, message.destination.name) for message in received] == [("prices", "prices/tea"), ("stock", "stock/tea")]


@pytest.mark.parametrize(
    "uri",
    [
        "queue:///Q?priority=3&expiry=500&failIfQuiesce=0&alternateUserId=u",
        "queue:///Q?mdReadEnabled=true&mdWriteEnabled=true&mdMessageContext=1&messageBody=1",
        "queue://QM2/Q?receiveConversion=2&receiveCCSID=500&CCSID=37&encoding=546&targetClient=1",
        "queue:///Q?targetClient=1&&replyToStyle=1&unmappableAction=IGNORE&description=orders&",
        "topic://a/b?wildcardFormat=1&brokerVersion=1&brokerDurSubQueue=SYSTEM.JMS.D.A&brokerCCDurSubQueue=SYSTEM.JMS.D.CC.A",
    ],
)
def test_uri_is_parsed_like_ibm_client_parses_it(manager, session, uri):
    session.create_consumer(uri)
    expected = jpype.JClass(f"com.ibm.mq.jms.MQ{uri[:5].title()}")(uri)
    expected.setPutAsyncAllowed(0)
    expected.setReadAheadAllowed(0)
    IbmMqProfile().watch_segments(expected)
    assert manager.lastSource == expected


@pytest.mark.parametrize("kind", ["Queue", "Topic"])
def test_uri_that_ibms_class_prints_gives_the_same_destination(manager, session, kind):
    expected = jpype.JClass(f"com.ibm.mq.jms.MQ{kind}")("Q")
    expected.setDescription("tea & coffee = 100% + tip?")
    expected.setAlternateUserId("a b")
    expected.setUnmappableAction("REPLACE")
    expected.setReplyToStyle(1)
    if kind == "Topic":
        expected.setBrokerPubQueue("STREAM")
        expected.setBrokerPubQueueManager("QM2")
    session.create_consumer(str(expected))
    expected.setPutAsyncAllowed(0)
    expected.setReadAheadAllowed(0)
    IbmMqProfile().watch_segments(expected)
    assert manager.lastSource == expected


@pytest.mark.parametrize(
    ("ccsid", "encoding", "codec"), [(500, 273, "cp500"), (1200, 273, "utf-16-be"), (1200, 546, "utf-16-le"), (819, 273, "utf-8")]
)
def test_short_text_without_a_format_is_not_mistaken_for_utf8(session, ccsid, encoding, codec):
    text = "Zoë" if ccsid == 819 else "Yes  "
    put("Q", text.encode(codec), Format=" " * 8, CodedCharSetId=ccsid, Encoding=encoding)
    assert session.create_consumer("Q").receive_body(str, 30) == text


def test_sent_message_shows_the_expiry_and_priority_of_its_destination(session):
    session.create_producer("Q?expiry=60000&priority=7").send(sent := Message("x"))
    received = session.create_consumer("Q").receive(30)
    assert (sent.timestamp, sent.expiration, sent.priority) == (received.timestamp, received.expiration, 7)
    assert sent.expiration == pytest.approx(sent.timestamp + 60, abs=0.001)


def test_integer_properties_set_mqmd_fields(manager, session):
    properties = {"JMS_IBM_MsgType": 2, "JMS_IBM_Feedback": 65536, "JMS_IBM_Report_COA": COA, "JMS_IBM_Character_Set": 500}
    session.create_producer("Q?targetClient=1").send("x", properties=properties, reply_to="ANSWERS")
    sent = manager.get("Q").md()
    assert (sent.getMsgType(), sent.getFeedback(), sent.getReport(), sent.getCodedCharSetId()) == (2, 65536, COA, 500)


@pytest.mark.parametrize("text", ["0102" + "00" * 22, "0102", "ID:0102"])
def test_byte_field_is_hexadecimal_text_in_both_directions(session, text):
    session.create_producer("Q?mdWriteEnabled=true").send(
        "x", properties={"JMS_IBM_MQMD_CorrelId": text, "JMS_IBM_MQMD_Feedback": 7}
    )
    properties = session.create_consumer("Q?mdReadEnabled=true").receive(30).properties
    assert (properties["JMS_IBM_MQMD_CorrelId"], properties["JMS_IBM_MQMD_Feedback"]) == ("0102" + "00" * 22, 7)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("JMS_IBM_MsgType", 1.5),
        ("JMS_IBM_MsgType", "reply"),
        ("JMS_IBM_Feedback", 2**31),
        ("JMS_IBM_Feedbak", 1),
        ("JMS_IBM_MQMD_MsgId", "order-1"),
        ("JMS_IBM_MQMD_MsgId", "01" * 25),
        ("JMS_IBM_MQMD_GroupId", 1),
    ],
)
def test_sending_refused_property_raises_message_format_error(manager, session, name, value):
    with pytest.raises(MessageFormatError, match=name):
        session.create_producer("Q").send("x", properties={name: value})
    assert manager.depth("Q") == 0


def test_refused_property_does_not_keep_a_message_from_the_dead_letter_queue(manager, session):
    session.create_producer("ORDERS").send("x", properties={"jmsclient_escaped_JMS_5f_IBM_5f_Nonsense": 1})
    with failing_worker():
        wait_until(lambda: manager.depth("DLQ"))
    assert session.create_consumer("DLQ").receive(30).properties["JMS_IBM_Nonsense"] == 1


@pytest.mark.parametrize("flags", ["", "?mdReadEnabled=true&mdWriteEnabled=true"])
def test_dead_letter_matches_error_type_selector_and_requests_no_reports(manager, session, flags):
    put("ORDERS", "17", Report=COA | COD | PASS_CORREL_ID, ReplyToQ="ANSWERS")
    with failing_worker(f"ORDERS{flags}", error_destination=f"DLQ{flags}"):
        wait_until(lambda: manager.depth("DLQ"))
    assert not list(session.create_browser("DLQ", selector="JMS_jmsclient_error_type = 'JMS_jmsclient_error_type'"))
    assert len(list(session.create_browser("DLQ", selector="JMS_jmsclient_error_type = 'KeyError' AND JMSPriority = 4"))) == 1
    assert manager.get("DLQ").md().getReport() == PASS_CORREL_ID


def test_selector_translation_preserves_string_literals(session):
    session.create_producer("Q").send("x", properties={"JMS_jmsclient_key": "it's JMS_jmsclient_key"})
    assert session.create_consumer("Q", selector="JMS_jmsclient_key='it''s JMS_jmsclient_key'").receive(30).body == "x"


@pytest.mark.parametrize(("switch", "reason"), [("missing", "2085"), ("forbidden", "2035")])
def test_unusable_error_destination_is_reported_at_startup(manager, switch, reason):
    assert startup_warnings("error_destination_refused") == []
    getattr(manager, switch).add("DLQ")
    (text,) = startup_warnings("error_destination_refused")
    assert "DLQ" in text
    assert reason in text
    assert startup_warnings("error_destination_refused", error_destination="FAILED") == []


@pytest.mark.parametrize(("threshold", "warns"), [(0, False), (3, True), (5, True), (6, False)])
def test_low_backout_threshold_is_reported_at_startup(manager, monkeypatch, threshold, warns):
    calls = []

    def inquire(selectors, integers, _characters):
        integers[0] = threshold if list(selectors) == [22] else 0

    queue_manager = SimpleNamespace(
        accessQueue=lambda name, _options: calls.append(name) or SimpleNamespace(inquire=inquire),
        disconnect=lambda: calls.append("disconnect"),
    )
    monkeypatch.setattr(ibm_mq_inquiry, "_connect", lambda *_: queue_manager)
    monkeypatch.setattr(IbmMqProfile, "connected", lambda self, _: setattr(self, "_is_direct", True))
    assert len(startup_warnings("delivery_limit_low", max_deliveries=5)) == warns
    assert calls == ["ORDERS", "disconnect"] * 2  # DEFREADA and BOTHRESH


@pytest.mark.parametrize(("reported", "depth"), [(5000, 5000), (-1, 1)], ids=["local queue", "alias"])
def test_depth_is_curdepth_or_else_counted(request, monkeypatch, reported, depth):
    def inquire(selectors, integers, _characters):
        integers[0] = reported if list(selectors) == [3] else 0

    queue_manager = SimpleNamespace(accessQueue=lambda *_: SimpleNamespace(inquire=inquire), disconnect=lambda: None)
    monkeypatch.setattr(ibm_mq_inquiry, "_connect", lambda *_: queue_manager)
    monkeypatch.setattr(IbmMqProfile, "connected", lambda self, _: setattr(self, "_is_direct", True))
    connection = request.getfixturevalue("connection")
    connection.send("ORDERS", "tea")
    assert connection.administration.statistics("ORDERS").messages_current == depth


def test_queue_of_another_manager_does_not_get_the_local_depth(connection, monkeypatch):
    monkeypatch.setattr("jmsclient_jvm.profiles.ibm_mq.current_depth", lambda *_: 7)
    profile = IbmMqProfile()
    profile._is_direct, profile._factory = True, SimpleNamespace(getQueueManager=lambda: "QM1")
    queues = [jpype.JClass("com.ibm.mq.jms.MQQueue")(f"queue://{name}/ORDERS") for name in ("", "QM1", "QM2")]
    assert [profile.queue_depth(None, queue, None) for queue in queues] == [7, 7, None]


def test_unknown_character_set_is_named_with_its_remedy(session):
    with pytest.raises(JmsClientError, match=r"^Java lacks the character set 1027; check that CCSID"):
        session.create_producer("queue:///ORDERS?CCSID=1027").send("text")


@pytest.mark.parametrize(
    ("ccsid", "data", "text"),
    [
        (819, "Zoë".encode(), "Zoë"),
        (819, b"Zo\xeb", "Zoë"),
        (500, "Zoë!".encode("cp500"), "Zoë!"),
        (1047, b"\xad\xf1\xbd", "[1]"),
        (1148, b"\xf5\x9f", "5€"),
    ],
)
def test_text_without_a_format_is_read_by_its_ccsid(manager, ccsid, data, text):
    put("NAMES", data, Format=" " * 8, CodedCharSetId=ccsid)
    worker, handled = Worker(f"{URL}&poll_interval=0.05"), []

    @worker.trigger("NAMES")
    def greet(name: str):
        handled.append(name)

    with worker:
        assert wait_until(lambda: handled) == [text]
