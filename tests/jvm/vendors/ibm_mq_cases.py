"""Tests IBM's real client without a queue manager. The client connects to a socket that records the first bytes and closes."""

import json
import os
import socketserver
import ssl
import threading
from contextlib import suppress
from types import SimpleNamespace

import jpype
import pytest

from jmsclient import ConfigurationError, ConnectionLostError, connect
from jmsclient.destination import parse_destination
from jmsclient.transport.registry import parse_url
from jmsclient_jvm.profiles.ibm_mq import IbmMqProfile, connection_factory
from jmsclient_jvm.profiles.ibm_mq_inquiry import backout_threshold
from jmsclient_jvm.profiles.ibm_mq_reasons import REASONS

JAKARTA = "jakarta.client" in os.environ["CLASSPATH"]
PACKAGE = "com.ibm.mq.jakarta.jms" if JAKARTA else "com.ibm.mq.jms"
CIPHER_NAMES = (
    "ANY", "ANY_TLS12", "ANY_TLS12_OR_HIGHER", "ANY_TLS13", "ANY_TLS13_OR_HIGHER", "ECDHE_ECDSA_AES_256_GCM_SHA384",
    "SSL_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384",
)  # fmt: skip
SESSION = SimpleNamespace(
    createQueue=lambda name: jpype.JClass(f"{PACKAGE}.MQQueue")(name),
    createTopic=lambda name: jpype.JClass(f"{PACKAGE}.MQTopic")(name),
)


class Recorder(socketserver.BaseRequestHandler):
    def handle(self):
        tls = self.server.tls
        with suppress(OSError), tls.wrap_socket(self.request, server_side=True) if tls else self.request as peer:
            self.server.received += peer.recv(4096)


@pytest.fixture
def server():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Recorder) as server:
        server.daemon_threads = True  # the client leaves its socket open after refusing a peer name
        server.tls, server.received, server.port = None, b"", server.server_address[1]
        server.url = f"ibmmq://app:s3cret@127.0.0.1:{server.port}/QM1?channel=DEV.APP"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def closed_port():
    with socketserver.TCPServer(("127.0.0.1", 0), Recorder, bind_and_activate=False) as unused:
        unused.server_bind()
        yield unused.server_address[1]


@pytest.fixture(scope="module", autouse=True)
def _java(closed_port):
    with pytest.raises(ConnectionLostError, match=r"2538 \(MQRC_HOST_NOT_AVAILABLE\): retry"):
        connect(f"ibmmq://127.0.0.1:{closed_port}/QM1?channel=DEV.APP", request_timeout=150)  # Java starts here


def assert_reaches(url, server):
    with pytest.raises(ConnectionLostError, match="IBM MQ reason") as raised:
        connect(url)
    assert server.received.startswith(b"TSH")
    assert b"DEV.APP" in server.received
    assert "s3cret" not in str(raised.value)
    assert len(f"jmsclient: ConnectionLostError: {raised.value}") <= 3 * 80, str(raised.value)


def test_unreachable_host_gives_a_short_error_and_no_log_file(closed_port):
    with pytest.raises(ConnectionLostError, match=rf"2538 .* QM1 at 127.0.0.1\({closed_port}\): Connection refused") as raised:
        connect(f"ibmmq://127.0.0.1:{closed_port}/QM1?channel=DEV.APP")
    assert len(f"jmsclient: ConnectionLostError: {raised.value}") <= 3 * 80
    assert "JMSWMQ0018" in raised.value.__notes__[0]
    assert [name for name in os.listdir() if name.startswith("mqjms")] == []


def test_second_host_is_tried_if_first_is_unreachable(server, closed_port):
    assert_reaches(server.url.replace("@", f"@127.0.0.1:{closed_port},") + "&application_name=orders", server)


def test_connects_with_connection_table_from_settings_file(server, tmp_path, monkeypatch):
    file = tmp_path / "jmsclient.toml"
    setters = f"transportType = 1, hostName = '127.0.0.1', port = {server.port}, channel = 'DEV.APP', targetClientMatching = false"
    file.write_text(f"[connection]\nfactory = '{PACKAGE}.MQConnectionFactory'\nset = {{ {setters} }}")
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
    assert_reaches(None, server)


def test_connects_with_channel_definition_table(server, tmp_path):
    client = {"connection": [{"host": "127.0.0.1", "port": server.port}], "queueManager": "QM1"}
    file = tmp_path / "my ccdt.json"
    file.write_text(json.dumps({"channel": [{"name": "DEV.APP", "type": "clientConnection", "clientConnection": client}]}))
    assert_reaches(f"ibmmq://app:s3cret@/QM1?ccdt={file}", server)
    with pytest.raises(ConfigurationError, match=r"2278 .* give the URL a queueManager"):
        connect(f"ibmmq://app:s3cret@/QM2?ccdt={file}&set.connectionNameList=127.0.0.1({server.port})")


def test_connects_with_jndi_bindings_file(server, tmp_path):
    (folder := tmp_path / "my jndi").mkdir()
    jndi = {
        "java.naming.factory.initial": "com.sun.jndi.fscontext.RefFSContextFactory",
        "java.naming.provider.url": f"file:{folder}",
    }
    context, factory = jpype.JClass("javax.naming.InitialContext")(jpype.java.util.Hashtable(jndi)), connection_factory()
    factory.setTransportType(1)
    factory.setConnectionNameList(f"127.0.0.1({server.port})")
    factory.setChannel("DEV.APP")
    context.bind("cf", factory)
    context.bind("orders", SESSION.createQueue("queue:///Q?readAheadAllowed=1"))
    assert_reaches(f"ibmmq://?bindings={folder}&factory=cf", server)
    for takes in (False, True):
        queue = IbmMqProfile().java_destination(SESSION, context, parse_destination("orders?jndi=true"), takes=takes)
        assert (queue.getBaseQueueName(), queue.getReadAheadAllowed()) == ("Q", takes)


@pytest.mark.parametrize(
    ("issuer", "query", "refusal"),
    [
        ("trusted", "tls=yes", None),
        *(("trusted", f"cipher_suite={name}", None) for name in CIPHER_NAMES),
        ("trusted", "tls=yes&peer_name=CN%3Dlocalhost", None),
        ("trusted", "tls=yes&peer_name=CN%3Dother", "2398"),
        ("trusted", "cipher_suite=nonsense", "2400"),
        ("untrusted", "tls=yes", "2397.*trustStore"),
    ],
)
def test_tls_settings_are_applied_and_verified(server, issuer, query, refusal):
    server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.tls.load_cert_chain(f"{issuer}/server.pem", f"{issuer}/server.key")
    if refusal is None:
        assert_reaches(f"{server.url}&{query}", server)
    else:
        with pytest.raises(ConfigurationError, match=refusal):
            connect(f"{server.url}&{query}")
        assert not server.received


def test_backout_threshold_inquiry_uses_factory_connection_settings(server, closed_port):
    server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.tls.load_cert_chain("trusted/server.pem", "trusted/server.key")
    factory = connection_factory()
    factory.setTransportType(1)
    factory.setConnectionNameList(f"127.0.0.1({closed_port}),127.0.0.1({server.port})")
    factory.setChannel("DEV.APP")
    factory.setSSLCipherSuite("*TLS12ORHIGHER")
    assert backout_threshold(factory, "Q", parse_url(server.url)) is None
    assert server.received.startswith(b"TSH")
    assert b"DEV.APP" in server.received


def test_client_does_not_reconnect():
    IbmMqProfile().configure(factory := connection_factory())
    assert factory.getClientReconnectOptions() == jpype.JClass("com.ibm.mq.constants.CMQC").MQCNO_RECONNECT_DISABLED


@pytest.mark.parametrize(("takes", "flags"), [(True, (1, 2)), (False, (0, 2))])
def test_read_ahead_reaches_the_client_only_if_it_is_safe(takes, flags):
    profile, destination = IbmMqProfile(), parse_destination("Q?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_CURRENT")
    queue = profile.java_destination(SESSION, None, destination, takes=takes)
    assert (queue.getReadAheadAllowed(), queue.getReadAheadClosePolicy()) == flags
    assert ("not passed" in profile.read_ahead_note(destination, takes=takes)) != takes


@pytest.mark.parametrize("uri", ["queue:///Q", "queue://QM2/Q?targetClient=1", "topic:///prices/tea"])
def test_destination_survives_the_round_trip(uri):
    profile = IbmMqProfile()
    java = profile.java_destination(SESSION, None, parse_destination(uri), takes=False)
    assert profile.python_destination(java, is_queue=uri.startswith("queue")).route == uri


def test_vendor_properties_are_set_on_destination():
    queue = IbmMqProfile().java_destination(
        SESSION, None, parse_destination("Q?ccsid=500&vendor.MQMDReadEnabled=true"), takes=False
    )
    assert (queue.getCCSID(), queue.getMQMDReadEnabled()) == (500, True)


@pytest.mark.parametrize("query", ["vendor.nonsense=1", "targetClient=7"])
def test_wrong_vendor_property_is_refused(query):
    with pytest.raises(ConfigurationError, match="property"):
        IbmMqProfile().java_destination(SESSION, None, parse_destination(f"Q?{query}"), takes=False)


@pytest.mark.parametrize("reason", REASONS)
def test_reason_codes_are_named_and_classified(reason):
    exception = jpype.JClass(f"{'jakarta' if JAKARTA else 'javax'}.jms.JMSException")("failed")
    exception.setLinkedException(jpype.JClass("com.ibm.mq.MQException")(2, reason, "test"))
    error = IbmMqProfile().error(exception, "failed")
    assert f"{reason} (" in str(error)
    assert f"MQRC_{REASONS[reason].name}" in str(error)
    assert getattr(jpype.JClass("com.ibm.mq.constants.CMQC"), f"MQRC_{REASONS[reason].name}") == reason
    assert not (isinstance(error, ConfigurationError) and "retry" in str(error))


@pytest.mark.parametrize("reason", [2009, 2161, 2162, 2202, 2203, 2223, 2279])
def test_stopped_queue_manager_or_channel_is_a_lost_connection(reason):
    exception = jpype.JClass("com.ibm.mq.MQException")(2, reason, "test")
    assert isinstance(IbmMqProfile().error(exception, "failed"), ConnectionLostError)
