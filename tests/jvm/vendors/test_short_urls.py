"""Short URLs, the `[connection]` table and vendor destinations, without starting Java."""

import pytest

from jmsclient import ConfigurationError, InvalidDestinationError, connect
from jmsclient.destination import parse_destination
from jmsclient.settings import read_settings
from jmsclient.transport.registry import parse_url
from jmsclient.urls.redaction import redact


def parameters(url):
    from jmsclient_jvm.profiles import profile_for_scheme  # needs JPype

    endpoint = parse_url(url)
    return profile_for_scheme(endpoint.scheme).parameters(endpoint)


def url_of(table, folder):
    (file := folder / "jmsclient.toml").write_text(table)
    return read_settings({"JMSCLIENT_CONFIG": str(file)})["url"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "name", "value"),
    [
        ("ibmmq://a,[::1]:5/QM?channel=C", "set.connectionNameList", "a(1414),::1(5)"),
        ("t3://a,b:5", "jndi.java.naming.provider.url", "t3://a:7001,b:5"),
        ("t3s://app:p%40@a", "jndi.java.naming.security.credentials", "p@"),
        ("t3://a?factory=jms/F", "factory", "jms/F"),
        ("nsp://a,b?factory=F", "jndi.java.naming.provider.url", "nsp://a:9000,nsp://b:9000"),
        ("nhp://a:80?factory=F", "jndi.java.naming.provider.url", "nhp://a:80"),
        ("nhps://a:443,b:443?factory=F", "jndi.java.naming.provider.url", "nhps://a:443,nhps://b:443"),
        ("ems://a,b", "set.serverUrl", "tcp://a:7222,tcp://b:7222"),
        ("emss://a", "set.serverUrl", "ssl://a:7243"),
    ],
)
def test_short_url_expands_to_provider_parameters(url, name, value):
    assert parameters(url)[name] == value


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ibm_name", "java_name"),
    [
        ("ANY", "*ANY"),
        ("ANY_TLS12", "*TLS12"),
        ("ANY_TLS12_OR_HIGHER", "*TLS12ORHIGHER"),
        ("ANY_TLS13_OR_HIGHER", "*TLS13ORHIGHER"),
        ("ECDHE_ECDSA_AES_128_CBC_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256"),
        ("SSL_RSA_WITH_AES_256_GCM_SHA384", "TLS_RSA_WITH_AES_256_GCM_SHA384"),
        ("TLS_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"),
    ],
)
def test_ibm_cipher_names_map_to_java_names(ibm_name, java_name):
    assert parameters(f"ibmmq://a?channel=C&cipher_suite={ibm_name}")["set.SSLCipherSuite"] == java_name


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("ibmmq://a/QM", "add channel"),
        ("ibmmq:///QM", "exactly one"),
        ("ibmmq://a?channel=C&tls=maybe", "yes or no"),
        ("ibmmq://a?channel=C&peer_name=x", "add tls"),
        ("ibmmq://?ccdt=missing", "does not exist"),
        ("ibmmq://?ccdt=x&tls=yes", "come from that file"),
        ("ibmmq://?bindings=x", "add factory"),
        ("nsp://a", "add factory"),
        ("t3://a:99999", "host and port"),
        ("t3://a:1,t3://b:2", "t3://user:password@one:7001,two:7001, with the scheme only once"),
        ("nsp://a:1,nsp://b:2?factory=F", "@one:9000,two:9000, with the scheme only once"),
        ("ems://", "host and port"),
    ],
)
def test_invalid_url_error_suggests_fix(url, advice):
    with pytest.raises(ConfigurationError, match=advice):
        parameters(url)


def test_connection_table_is_converted_to_jvm_url(tmp_path):
    table = """[connection]
        username = "a@b"
        password = "hunter2/&"
        classpath = ["a.jar", "lib/*"]
        transactions = false
        set = { port = 5, secure = true, brokerURL = "tcp://h?a=1&b=2" }
        jndi.java.naming.security.credentials = "hunter2;x=@"
    """
    endpoint = parse_url(url := url_of(table, tmp_path))
    assert (endpoint.scheme, endpoint.username, endpoint.password) == ("jvm", "a@b", "hunter2/&")
    assert endpoint.parameters == {
        "classpath": "a.jar,lib/*",
        "transactions": "no",
        "set.port": "5",
        "set.secure": "true",
        "set.brokerURL": "tcp://h?a=1&b=2",
        "jndi.java.naming.security.credentials": "hunter2;x=@",
    }
    assert "hunter2" not in redact(url)


@pytest.mark.parametrize(("login", "password"), [("username = ''", None), ("password = 'a.b'", "a.b")])
def test_connection_table_takes_a_token_login_for_ibm_mq(login, password, tmp_path):
    endpoint = parse_url(url_of(f"[connection]\nurl = 'ibmmq://mq/QM1'\n{login}", tmp_path))
    assert (endpoint.username, endpoint.password, endpoint.address) == ("", password, "//mq/QM1")


@pytest.mark.parametrize("table", ["url = 'a:'\n[connection]", "[connection]\npassword = 'x'", "[connection]\nclasspath = [[1]]"])
def test_invalid_connection_table_is_rejected(table, tmp_path):
    with pytest.raises(ConfigurationError, match="connection"):
        url_of(table, tmp_path)


@pytest.mark.parametrize("uri", ["queue://QM/Q?targetClient=1&persistence=NON", "queue:///jms/Q?jndi=true&vendor.a=b%26"])
def test_other_backends_refuse_vendor_destinations(uri):
    assert str(parse_destination(uri)) == uri
    with connect("embedded:") as connection:
        session = connection.create_session()
        for use in (session.create_consumer, lambda uri: session.create_producer(uri).send("x")):
            with pytest.raises(InvalidDestinationError, match="need a Java client"):
                use(uri)


def test_ibm_url_with_a_file_expands_to_its_location(tmp_path):
    (file := tmp_path / ".bindings").touch()
    assert parameters(f"ibmmq://?ccdt={file}")["set.CCDTURL"] == file.as_uri()
    assert parameters("ibmmq://?ccdt=file:/etc/ccdt.json")["set.CCDTURL"] == "file:/etc/ccdt.json"
    assert parameters(f"ibmmq:///QM?bindings={file}&factory=F") == {
        "set.queueManager": "QM",
        "jndi.java.naming.factory.initial": "com.sun.jndi.fscontext.RefFSContextFactory",
        "jndi.java.naming.provider.url": f"file:{tmp_path.as_posix()}",
        "factory": "F",
    }
