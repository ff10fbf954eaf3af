"""Real handshakes of the Artemis, OpenWire and IBM MQ clients, with a TLS server that records the first bytes and closes."""

import ipaddress
import json
import socketserver
import ssl
import tempfile
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import jpype
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from jmsclient import ConfigurationError, ConnectionLostError, connect
from jmsclient_jvm.tls.settings import TlsSettings
from jmsclient_jvm.tls.stores import KeyStores

URLS = {
    "artemis": "artemis://app:s3cret@{}?set.callTimeout=300",
    "openwire": "openwire://app:s3cret@{}?reconnect=no",
    "ibmmq": "ibmmq://app:s3cret@{}/QM1?channel=DEV.APP",
}
LOCALHOST, ADDRESS = x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
PEM, PKCS8, OPENSSL = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.PrivateFormat.TraditionalOpenSSL
each_client = pytest.mark.parametrize("client", [*URLS, "ccdt"])


def issue(name, issuer=None, *, names=(LOCALHOST, ADDRESS), days=1, key=None, form=PKCS8, password=None):
    """Write NAME.pem and NAME.key, and return the subject and the key. Without an issuer, the certificate is a CA."""
    key, subject = key or ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
    issuer_name, issuer_key = issuer or (subject, key)
    end = datetime.now(UTC) + timedelta(days=days)
    builder = x509.CertificateBuilder(
        issuer_name, subject, key.public_key(), x509.random_serial_number(), end - timedelta(days=2), end
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=issuer is None, path_length=None), critical=True)
    certificate = builder.add_extension(x509.SubjectAlternativeName(names), critical=False).sign(issuer_key, hashes.SHA256())
    encryption = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
    Path(f"{name}.pem").write_bytes(certificate.public_bytes(PEM))
    Path(f"{name}.key").write_bytes(key.private_bytes(PEM, form, encryption))
    return subject, key


@pytest.fixture(scope="module", autouse=True)
def _certificates():
    tempfile.tempdir = tempfile.mkdtemp(dir=".")
    ca, other_ca = issue("ca"), issue("other-ca")
    issue("good", ca)
    issue("name-only", ca, names=[LOCALHOST])
    issue("address-only", ca, names=[ADDRESS])
    issue("wrong-ca", other_ca)
    issue("wrong-name", ca, names=[x509.DNSName("mq.example")])
    issue("expired", ca, days=-1)
    issue("expired-self-signed", days=-1)
    issue("app", ca)
    issue("rsa", ca, key=rsa.generate_private_key(65537, 2048), form=OPENSSL)
    issue("encrypted", ca, password=b"hunter2")
    Path("both.pem").write_bytes(Path("app.key").read_bytes() + Path("app.pem").read_bytes())


class Recorder(socketserver.BaseRequestHandler):
    def handle(self):
        with suppress(OSError):
            if self.server.tls is None:
                self.request.sendall(b"this port has no TLS")
                self.request.recv(4096)
                return
            with self.server.tls.wrap_socket(self.request, server_side=True, do_handshake_on_connect=False) as peer:
                try:
                    peer.do_handshake()
                except ssl.SSLError:
                    threading.Event().wait(0.2)  # closing with unread data would reset the connection before the alert is read
                    raise
                self.server.received += peer.recv(4096)


@pytest.fixture
def server():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Recorder) as server:
        server.daemon_threads, server.tls, server.received = True, None, b""
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def table_url(host, port, **security):
    """Write a channel definition table whose channel uses TLS, and return a URL for it."""
    address = {"connection": [{"host": host, "port": port}], "queueManager": "QM1"}
    security = {"cipherSpecification": "ANY_TLS12_OR_HIGHER", **security}
    channel = {"name": "DEV.APP", "type": "clientConnection", "clientConnection": address, "transmissionSecurity": security}
    Path(file := f"ccdt-{port}.json").write_text(json.dumps({"channel": [channel]}))
    return f"ibmmq://app:s3cret@/QM1?ccdt={file}&set.connectionNameList=127.0.0.1({port})"  # never the default port


def attempt(server, client, certificate, query, *, host="127.0.0.1", needs_certificate=False, **security):
    """Connect, and return the error. Even after a good handshake there is one, because the server is no broker.

    The client "ccdt" is IBM's with a channel definition table, which has the settings in `security`.
    """
    if certificate:
        server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.tls.load_cert_chain(f"{certificate}.pem", f"{certificate}.key")
    if needs_certificate:
        server.tls.verify_mode = ssl.CERT_REQUIRED
        server.tls.load_verify_locations("ca.pem")
    port = server.server_address[1]
    url = table_url(host, port, **security) if client == "ccdt" else f"{URLS[client].format(f'{host}:{port}')}&tls=yes"
    with pytest.raises((ConfigurationError, ConnectionLostError)) as raised:
        connect(f"{url}&{query}", request_timeout=150)
    assert "s3cret" not in str(raised.value)
    return raised.value


@each_client
@pytest.mark.parametrize(("certificate", "host"), [("address-only", "127.0.0.1"), ("name-only", "localhost")])
def test_good_certificate_is_accepted(server, client, certificate, host):
    error = attempt(server, client, certificate, "ca_file=ca.pem", host=host)
    assert server.received, error
    assert isinstance(error, ConnectionLostError)
    assert "certificate" not in str(error)


@each_client
@pytest.mark.parametrize(
    ("certificate", "query", "cause"),
    [
        ("wrong-ca", "ca_file=ca.pem", "not signed by a trusted CA"),
        ("good", "verify=yes", "not signed by a trusted CA"),
        ("wrong-name", "ca_file=ca.pem", "another host name"),
        ("name-only", "ca_file=ca.pem", "another host name"),
        ("expired", "ca_file=ca.pem", "has expired"),
        ("expired-self-signed", "ca_file=expired-self-signed.pem", "has expired"),
        (None, "ca_file=ca.pem", "does not use TLS"),
    ],
)
def test_bad_certificate_is_refused_with_its_cause(server, client, certificate, query, cause):
    error = attempt(server, client, certificate, query)
    assert (type(error), server.received) == (ConfigurationError, b""), error
    assert cause in str(error)


@each_client
@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ("cert_file=app.pem&key_file=app.key", None),
        ("", "requires a client certificate"),
        ("cert_file=wrong-ca.pem&key_file=wrong-ca.key", "does not accept the client certificate"),
        ("cert_file=expired.pem&key_file=expired.key", "does not accept the client certificate"),
    ],
)
def test_client_certificate_is_presented(server, client, files, cause):
    error = attempt(server, client, "good", f"{files}&ca_file=ca.pem".lstrip("&"), needs_certificate=True)
    assert bool(server.received) == (cause is None), error
    assert cause is None or cause in str(error)


@pytest.mark.parametrize("client", ["artemis", "openwire"])
def test_port_that_closes_at_once_may_be_a_proxy(server, client):
    server.RequestHandlerClass = socketserver.BaseRequestHandler
    error = attempt(server, client, None, "ca_file=ca.pem")
    assert isinstance(error, ConnectionLostError)
    assert "is a proxy" in str(error)


def test_refused_client_certificate_is_named_although_the_client_still_waits(server):
    attempt(server, "artemis", "good", "ca_file=ca.pem", needs_certificate=True)  # sets the server up, and starts Java
    with pytest.raises(ConfigurationError, match="requires a client certificate"):
        connect(f"artemis://127.0.0.1:{server.server_address[1]}?tls=yes&ca_file=ca.pem&set.callTimeout=9000", request_timeout=8)


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ("cert_file=both.pem", None),
        ("cert_file=rsa.pem&key_file=rsa.key", None),
        ("cert_file=encrypted.pem&key_file=encrypted.key&key_password=hunter2", None),
        ("cert_file=encrypted.pem&key_file=encrypted.key", "add key_password"),
        ("cert_file=encrypted.pem&key_file=encrypted.key&key_password=wrong", "check key_password"),
        ("cert_file=app.pem&key_file=rsa.key", "does not belong"),
        ("cert_file=app.pem", "no key in PEM format"),
        ("cert_file=app.key", "no valid certificate"),
        ("cert_file=missing.pem", "cannot be read"),
    ],
)
def test_key_formats_are_read_or_explained(server, files, cause):
    error = attempt(server, "openwire", "good", f"{files}&ca_file=ca.pem", needs_certificate=True)
    assert bool(server.received) == (cause is None), error
    assert cause is None or cause in str(error)


@pytest.fixture
def java_trusts_ca(server):
    """Act as if Java's own store had the CA."""
    attempt(server, "ibmmq", None, "reconnect=no")  # starts Java
    context_class = jpype.JClass("javax.net.ssl.SSLContext")
    default, trusting = context_class.getDefault(), context_class.getInstance("TLS")
    trusting.init(*KeyStores(TlsSettings(ca_file="ca.pem")).managers(), None)
    context_class.setDefault(trusting)
    yield
    context_class.setDefault(default)


@pytest.mark.parametrize("client", ["ibmmq", "ccdt"])
@pytest.mark.parametrize(
    ("subject", "is_accepted"),
    [("wrong-name", True), ("WRONG*", True), ("*name", True), ("other", False), ("wrong", False), ("wrong-name,O%3DShop", False)],
)
def test_peer_name_replaces_the_host_name_on_ibm_mq(server, client, subject, is_accepted):
    error = attempt(server, client, "wrong-name", f"ca_file=ca.pem&peer_name=CN%3D{subject}")
    assert (bool(server.received), isinstance(error, ConfigurationError)) == (is_accepted, not is_accepted), error
    assert is_accepted or "set peer_name to the subject" in str(error)


@pytest.mark.parametrize(("peer_name", "cause"), [("CN%3Dwrong-ca", "not signed by a trusted CA"), ("QM1", "PeerName")])
def test_peer_name_beside_a_channel_table_excuses_nothing_else(server, peer_name, cause):
    error = attempt(server, "ccdt", "wrong-ca", f"ca_file=ca.pem&peer_name={peer_name}")
    assert (cause in str(error), server.received) == (True, b""), error


def test_peer_name_beside_a_channel_table_keeps_javas_own_stores(server):
    attempt(server, "ibmmq", None, "reconnect=no")  # starts Java
    stores = KeyStores(TlsSettings(ca_file="ca.pem", cert_file="both.pem"))
    properties = jpype.java.lang.System.getProperties()
    for name, store in (("trustStore", stores.trust), ("keyStore", stores.keys)):
        Path(name).write_bytes(stores.encoded(store))
        properties.putAll({f"javax.net.ssl.{name}": name, f"javax.net.ssl.{name}Password": stores.password})
    try:
        error = attempt(server, "ccdt", "wrong-name", "peer_name=CN%3Dwrong-name", needs_certificate=True)
    finally:
        for name in ("trustStore", "keyStore", "trustStorePassword", "keyStorePassword"):
            properties.remove(f"javax.net.ssl.{name}")
    assert server.received, error


@pytest.mark.usefixtures("java_trusts_ca")
@pytest.mark.parametrize("client", ["ibmmq", "ccdt"])
@pytest.mark.parametrize(("certificate", "is_accepted"), [("address-only", True), ("wrong-name", False), ("name-only", False)])
def test_ibm_mq_verifies_the_host_name_without_files(server, client, certificate, is_accepted):
    error = attempt(server, client, certificate, "reconnect=no")
    assert (bool(server.received), "peer_name=" in str(error)) == (is_accepted, not is_accepted), error


@pytest.mark.parametrize(
    ("in_table", "query", "is_accepted"),
    [("wrong-name", "", False), ("wrong-name", "&peer_name=CN%3Dwrong-name", True), ("other", "&peer_name=CN%3Dwrong-name", False)],
)
def test_peer_name_of_a_channel_table_is_checked_too(server, in_table, query, is_accepted):
    error = attempt(server, "ccdt", "wrong-name", f"ca_file=ca.pem{query}", certificatePeerName=f"CN={in_table}")
    assert bool(server.received) == is_accepted, error


def test_client_log_reaches_logging_without_the_password(server, caplog):
    error = attempt(server, "artemis", "wrong-ca", "ca_file=ca.pem")  # the traceback keeps the connection's secrets known
    jpype.JClass("org.slf4j.LoggerFactory").getLogger("vendor").warn("sent {}", "s3cret")
    lines = [(record.levelname, record.getMessage()) for record in caplog.records if record.name == "jmsclient.java"]
    assert any(level == "ERROR" and "PKIX" in text for level, text in lines), (lines, error)
    assert lines[-1] == ("WARNING", "vendor: sent ***")
