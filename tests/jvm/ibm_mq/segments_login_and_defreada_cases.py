"""Segments, token logins and DEFREADA. The three share a file, because each file starts Java."""

from types import SimpleNamespace

import jpype
import pytest

from jmsclient import (
    AcknowledgeMode,
    ConfigurationError,
    ConnectionOptions,
    Message,
    MessageFormatError,
    ReadAheadAllowed,
    ReadAheadClosePolicy,
    TriggerOptions,
    Worker,
    WorkerOptions,
    connect,
)
from jmsclient_jvm.factory import configure_factory, create_factory
from jmsclient_jvm.profiles.ibm_mq import IbmMqProfile, connection_factory
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

SEGMENTATION_ALLOWED, SEGMENT, LAST_SEGMENT = 1, 2, 4
GROUP = b"A".ljust(24, b"\0")
NO, YES, DISABLED = range(3)
CLEAR_URL = URL + "&insecure_plain=yes"
TOKEN_URL = CLEAR_URL.replace("app@", ":@")


def put_segments():
    """Put a message in two segments that share their MsgId, and then two whole messages."""
    shared = {"Version": 2, "GroupId": GROUP, "MsgId": b"M" * 24}
    put("PAYMENTS", "pay 1", MsgFlags=SEGMENT, **shared)
    put("PAYMENTS", "000", MsgFlags=SEGMENT | LAST_SEGMENT, Offset=5, **shared)
    put("PAYMENTS", "one segment", MsgFlags=SEGMENT | LAST_SEGMENT, Version=2, GroupId=GROUP)
    put("PAYMENTS", "not split", MsgFlags=SEGMENTATION_ALLOWED, Version=2)


@pytest.mark.parametrize(
    ("flags", "settings"),
    [
        ("", {}),
        ("", {"history": "memory:"}),
        ("", {"transacted": True}),
        ("", {"on_error": "acknowledge"}),
        ("?readAheadAllowed=YES", {}),
        ("?readAheadAllowed=YES&persistence=NON", {}),
    ],
    ids=str,
)
def test_segments_are_dead_lettered_with_their_position(manager, session, flags, settings):
    worker, handled = Worker(URL), []

    @worker.trigger(f"PAYMENTS{flags}", **settings)
    def pay(message: Message) -> None:
        handled.append(message)

    put_segments()
    with worker:
        wait_until(lambda: len(handled) >= 2 and manager.depth("DLQ") == 2)
    assert [message.body for message in handled] == ["one segment", "not split"]
    assert [name for message in handled for name in message.properties if "MQMD" in name or "jmsclient" in name] == []
    letters = session.create_consumer("DLQ?mdReadEnabled=true")
    assert {(letter.properties["JMS_jmsclient_segment"], letter.body) for letter in (letters.receive(30), letters.receive(30))} == {
        (f"group={GROUP.hex()} sequence=1 offset=0 last=no", "pay 1"),
        (f"group={GROUP.hex()} sequence=1 offset=5 last=yes", "000"),
    }


def test_requeued_segment_is_still_refused(manager, session):
    session.create_producer("PAYMENTS").send("pay 1", properties={"JMS_jmsclient_segment": "offset=0"})
    with pytest.raises(MessageFormatError, match=r"one segment of a longer message .*mdReadEnabled=true"):
        _ = session.create_consumer("PAYMENTS").receive(30).body


def test_program_that_reads_the_mqmd_gets_the_segments(session):
    put_segments()
    consumer = session.create_consumer("PAYMENTS?mdReadEnabled=true")
    segments = [consumer.receive(30) for _ in range(2)]
    assert [(each.body, each.properties["JMS_IBM_MQMD_Offset"]) for each in segments] == [("pay 1", 0), ("000", 5)]


@pytest.mark.parametrize(
    ("url", "password"),
    [(CLEAR_URL.replace("app@", ":jwt@"), None), (CLEAR_URL.replace("app@", ""), "jwt"), (TOKEN_URL, lambda: "jwt")],
)
def test_token_is_a_password_without_a_user(manager, url, password):
    manager.token = "jwt"
    before = manager.connects.get()
    connect(url, password=password).close()
    assert manager.connects.get() > before


def test_token_file_is_read_again_at_each_reconnect(manager, tmp_path, monkeypatch):
    (file := tmp_path / "token").write_text(first := "first")
    monkeypatch.setenv("JMSCLIENT_PASSWORD_FILE", str(file))
    manager.token = first
    with pytest.raises(ConfigurationError, match="ibmmq://:@HOST"):
        connect(URL.replace("app@", ""))  # an anonymous URL never gets the password setting
    with connect(TOKEN_URL) as connection:
        consumer = connection.create_session().create_consumer("ORDERS")
        manager.token = "second"
        file.write_text("second")
        manager.breakConnections()
        put("ORDERS", "tea")
        assert consumer.receive(30).body == "tea"


def test_clear_text_password_is_refused(manager):
    url = URL.replace("app@unused", "app:secret@a.unused")  # the double opens no socket
    for query in ("&insecure_plain=yes", "&tls=yes&peer_name=CN%3DQM1"):
        connect(url + query).close()
    with pytest.raises(ConfigurationError, match="without TLS"):
        connect(url)


@pytest.fixture
def set_defreada(request, client_buffer):
    """Return a function that gives PRICES a DEFREADA, which the inquiry then reports."""

    def set_defreada(value):
        request.getfixturevalue("inquiries")
        client_buffer.defreada.put("PRICES", jpype.JInt(value))

    return set_defreada


@pytest.mark.parametrize(
    ("defreada", "flag", "query", "assumed", "status", "text"),
    [
        (None, "AS_Q_DEF", "", "unknown", "NO", "DEFREADA is unknown"),
        (None, "AS_Q_DEF", "", "yes", "YES", "DEFREADA is unknown"),
        (NO, "AS_Q_DEF", "&obey_defreada=yes", "unknown", "NO", "(DEFREADA) is NO"),
        (NO, "YES", "", "unknown", "YES", "DEFREADA is NO"),
        (NO, "YES", "", "disabled", "DISABLED", "default_read_ahead is DISABLED"),
        (YES, "AS_Q_DEF", "", "unknown", "NO", "add obey_defreada=yes"),
        (YES, "AS_Q_DEF", "", "yes", "YES", "(DEFREADA) is YES"),
        (YES, "AS_Q_DEF", "&obey_defreada=yes", "unknown", "YES", "(DEFREADA) is YES"),
        (YES, "NO", "&obey_defreada=yes", "unknown", "NO", "readAheadAllowed=NO"),
        (DISABLED, "YES", "", "unknown", "DISABLED", "(DEFREADA) is DISABLED"),
    ],
)
def test_consumer_follows_defreada(manager, set_defreada, caplog, defreada, flag, query, assumed, status, text):
    if defreada is not None:
        set_defreada(defreada)
    with connect(URL + query, options=ConnectionOptions(default_read_ahead=assumed)) as connection:
        for _ in range(2):
            consumer = connection.create_session().create_consumer(f"PRICES?readAheadAllowed={flag}&persistence=NON")
        assert (consumer.read_ahead.status.name, text in consumer.read_ahead.explain()) == (status, True)
        assert (manager.lastSource.getReadAheadAllowed() != 0) == (status == "YES")
    assert caplog.text.count("add obey_defreada=yes") == ("add" in text)


def test_transacted_consumer_is_not_told_to_opt_in(manager, set_defreada, caplog):
    set_defreada(YES)
    with connect(URL) as connection:
        consumer = connection.create_session(AcknowledgeMode.TRANSACTED).create_consumer("PRICES")
        assert (consumer.read_ahead.status.name, "obey_defreada" in caplog.text) == ("INHIBITED", False)


@pytest.mark.parametrize(("query", "status"), [("", "NO"), ("&obey_defreada=yes", "YES")])
def test_trigger_follows_defreada_after_the_opt_in(manager, set_defreada, caplog, query, status):
    set_defreada(YES)
    worker, handled = Worker(URL + query), []
    worker.trigger("PRICES", name="prices")(lambda: handled.append(True))
    put("PRICES", "450", Persistence=0)
    with worker:
        wait_until(lambda: handled)
        assert worker.triggers["prices"].read_ahead.status.name == status
    assert ("add obey_defreada=yes" in caplog.text) == (status == "NO")


@pytest.mark.parametrize(("flag", "value"), [("YES", 1), ("NO", 0), ("AS_Q_DEF", -1)])
def test_browser_passes_its_flag_to_the_client(manager, session, flag, value):
    put("PRICES", "450")
    assert [message.body for message in session.create_browser(f"PRICES?readAheadAllowed={flag}")] == ["450"]
    assert manager.lastSource.getReadAheadAllowed() == value


@pytest.fixture
def define_entry(monkeypatch):
    """Return a function that defines the JNDI entry `prices`. Like some naming services, this one always returns one object."""

    def define_entry(kind, flag, policy):
        entry = jpype.JClass(f"com.ibm.mq.jms.MQ{kind}")("PRICES")
        entry.setReadAheadAllowed(int(ReadAheadAllowed[flag]))
        entry.setReadAheadClosePolicy(int(ReadAheadClosePolicy[policy]))
        monkeypatch.setattr("jmsclient_jvm.context.open_naming", lambda _: SimpleNamespace(lookup=lambda _: entry, close=list))
        monkeypatch.setattr("jmsclient_jvm.context.create_factory", lambda name, _: create_factory(name, None))

    return define_entry


@pytest.mark.parametrize(
    ("entry", "query", "assumed", "policy"),
    [
        (("YES", "DELIVER_ALL"), "", "unknown", "DELIVER_ALL"),
        (("YES", "DELIVER_CURRENT"), "", "unknown", "DELIVER_CURRENT"),
        (("YES", "DELIVER_CURRENT"), "&readAheadClosePolicy=DELIVER_ALL", "unknown", "DELIVER_ALL"),
        (("YES", "DELIVER_ALL"), "&readAheadAllowed=NO", "unknown", None),
        (("NO", "DELIVER_ALL"), "", "yes", None),
        (("NO", "DELIVER_CURRENT"), "&readAheadAllowed=YES", "unknown", "DELIVER_CURRENT"),
        (("AS_DEST", "DELIVER_ALL"), "", "unknown", None),
    ],
)
def test_flags_of_a_jndi_entry_apply_unless_the_program_sets_its_own(manager, define_entry, entry, query, assumed, policy):
    define_entry("Queue", *entry)
    worker = Worker(URL, options=WorkerOptions(default_read_ahead=assumed))
    worker.trigger(f"prices?jndi=true{query}", name="prices", options=TriggerOptions(read_ahead_messages=7))(lambda: None)
    with worker:
        buffers = worker.triggers["prices"].read_ahead_buffers
    assert [(each["policy"], each["limit"]) for each in buffers] == [(policy, 7)] * bool(policy)
    with connect(URL, options=ConnectionOptions(default_read_ahead=assumed)) as connection:
        consumer = connection.create_session().create_consumer(f"prices?jndi=true{query}")
        is_used = consumer.read_ahead.status.name == "YES"
        assert (consumer.destination.read_ahead_close_policy.name if is_used else None) == policy


@pytest.mark.usefixtures("manager")  # starts Java
def test_factory_keeps_its_port_when_its_transport_is_set():
    factory = connection_factory()
    factory.setHostName("mq.example.com")
    factory.setPort(1415)
    configure_factory(factory, IbmMqProfile(), {"transportType": "1"})
    assert str(factory.getConnectionNameList()) == "mq.example.com(1415)"
