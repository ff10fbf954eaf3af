"""Runs `tls_cases.py` with three real clients in its own process, and tests the TLS parameters that need no Java."""

import zipfile
from pathlib import Path

import pytest

import jmsclient_jvm
from jmsclient import ConfigurationError, ConnectionLostError, connect
from jmsclient.transport.registry import parse_failover_urls, parse_url
from jmsclient_jvm.settings import parse_settings
from jmsclient_jvm.tls.warnings import has_login_password, plain_hosts, refuse_clear_text
from tests.jvm.deployment import Deployment
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, IBM_MQ_CLIENT, OPENWIRE_CLIENT, fetch

CLIENTS = (ARTEMIS_CLIENT, OPENWIRE_CLIENT, IBM_MQ_CLIENT)


def settings_of(url):
    from jmsclient_jvm.profiles import profile_for_scheme  # needs JPype

    endpoint = parse_url(url)
    return parse_settings(profile_for_scheme(endpoint.scheme).parameters(endpoint))


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_handshake_cases_pass_with_real_clients(tmp_path):
    with Deployment("", tmp_path, CLASSPATH=",".join(str(fetch(client)) for client in CLIENTS)) as deployment:
        cases = Path(__file__).with_name("tls_cases.py")
        deployment.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", cases)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("artemis://a?ca_file=ca.pem", "add tls=yes"),
        ("ibmmq://a?channel=C&cert_file=app.pem", "add tls=yes"),
        ("artemis://a?sslEnabled=true", "with tls=yes"),
        ("artemis://a?set.sslEnabled=true", "with tls=yes"),
        ("openwire://a?trustStorePath=trust.p12", "ca_file"),
        ("t3://a?tls=yes", "t3s:"),
        ("artemis://a?tls=yes&key_file=app.key", "needs cert_file"),
        ("artemis://a?tls=yes&verify=no", "ca_file=FILE"),
        ("openwire://a?tls=yes&set.brokerURL=tcp://b:1", "remove one"),
        ("ibmmq://a?channel=C&obey_defreada=maybe", "yes or no"),
    ],
)
def test_refused_parameter_points_to_the_right_one(url, advice):
    with pytest.raises(ConfigurationError, match=advice):
        settings_of(url)


@pytest.mark.slow
def test_broker_url_that_replaces_the_host_is_reported(caplog):
    settings_of("artemis://unused?set.brokerURL=tcp://other:1")
    settings_of("artemis://same:1?set.brokerURL=tcp://same:1")
    assert [record.jms_peer for record in caplog.records] == ["artemis://unused"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "suggests_tls"),
    [
        ("Cannot send, channel has already failed: tcp://127.0.0.1:1", True),
        ("The JMS connection has failed: java.io.EOFException", True),
        ("Could not connect to broker URL: tcp://127.0.0.1:1. Reason: java.net.ConnectException: Connection refused", False),
    ],
)
def test_server_that_hangs_up_may_need_tls(text, suggests_tls):
    """A race in OpenWire's client decides which of its errors a TLS port causes."""
    from jmsclient_jvm.profiles import profile_for_scheme  # needs JPype

    error = profile_for_scheme("openwire").connect_error(None, ConnectionLostError(text), parse_url("openwire://127.0.0.1:1"))
    assert ("add tls=yes" in str(error)) == ("is a proxy" in str(error)) == suggests_tls


@pytest.mark.slow
@pytest.mark.parametrize(("query", "advice"), [("", "add tls=yes"), ("?tls=yes", "remove tls=yes")])
def test_advice_after_a_timeout_names_a_proxy_beside_tls(query, advice):
    from jmsclient_jvm.profiles import profile_for_scheme  # needs JPype

    profile = profile_for_scheme("artemis")
    profile.parameters(parse_url(f"artemis://127.0.0.1:1{query}"))
    assert advice in profile.timeout_advice
    assert "is a proxy" in profile.timeout_advice


def test_guessed_scheme_points_to_the_parameter():
    with pytest.raises(ConfigurationError, match="add tls=yes"):
        connect("artemiss://127.0.0.1")


@pytest.mark.parametrize("scheme", ["artemis", "openwire"])
def test_list_of_hosts_fails_over(scheme):
    urls = parse_failover_urls(f"{scheme}://app:secret@one,two:5?tls=yes")
    assert [(each.address, each.password, each.parameters) for each in urls.endpoints] == [
        (address, "secret", {"tls": "yes"}) for address in ("//one", "//two:5")
    ]


@pytest.mark.parametrize(
    ("name", "value", "hosts"),
    [
        ("set.brokerURL", "tcp://a:1", ["a"]),
        ("set.brokerURL", "failover:(ssl://a:1,tcp://[::2]:1)?x=y", ["[::2]"]),
        ("set.brokerURL", "tcp://a:1?sslEnabled=true", []),
        ("set.brokerURL", "nio+ssl://a:1", []),
        ("set.serverUrl", "tcp://a:1,tcp://b:2", ["a", "b"]),
        ("set.remoteURI", "amqps://a", []),
        ("jndi.java.naming.provider.url", "t3://a:1,b:2", ["a", "b"]),
        ("jndi.java.naming.provider.url", "nsps://a:1", []),
        ("classpath", "http://a", []),
    ],
)
def test_hosts_without_tls_are_found(name, value, hosts):
    assert plain_hosts({name: value}) == hosts


@pytest.mark.parametrize(
    ("name", "value", "is_found"),
    [
        ("set.password", "secret", True),
        ("set.password", "", False),
        ("set.trustStorePassword", "secret", False),
        ("set.brokerURL", "tcp://a:1?user=app&password=secret", True),
        ("jndi.connectionFactory.cf", "failover:(tcp://a:1,tcp://b:2)?jms.password=secret", True),
        ("set.remoteURI", "amqp://app:secret@a:1", True),
        ("set.brokerURL", "tcp://a:1?trustStorePassword=secret&password=", False),
        ("set.brokerURL", "tcp://a:1?user=app@example.com", False),
    ],
)
def test_login_password_is_found_also_in_a_vendors_url(name, value, is_found):
    assert has_login_password({name: value}) is is_found


def test_clear_text_is_refused_except_for_this_machine():
    refuse_clear_text("local", ["localhost", "127.0.0.2", "[::1]"], "add tls=yes")
    with pytest.raises(ConfigurationError, match="add tls=yes, or add insecure_plain=yes"):
        refuse_clear_text("far", ["localhost", "mq"], "add tls=yes")


def test_support_jar_was_built_from_the_current_source():
    folder = Path(jmsclient_jvm.__file__).with_name("java")
    with zipfile.ZipFile(folder / "support.jar") as jar:
        for source in (folder / "support").glob("*.java"):
            assert jar.read(source.name).splitlines() == source.read_bytes().splitlines(), "make support-jar"
