"""Tests TLS, certificate verification and SASL authentication on real brokers."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import pytest

import jmsclient
from jmsclient import Connection
from jmsclient.errors import ConfigurationError

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


def exchange(connection: Connection) -> Any:
    session = connection.create_session()
    session.create_producer("queue:///live.log.in").send("x" * 100_000)
    message = session.create_consumer("queue:///live.log.in").receive(10.0)
    return None if message is None else message.body


def user(broker: Any) -> str:
    return f"{broker.user}:{quote(broker.password, safe='')}@"


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
def test_sasl_plain_over_tls_works_by_host_name_and_ip(artemis: Any, host: str) -> None:
    url = f"amqps://{user(artemis)}{host}:{artemis.tls_port}?ca_file={artemis.certificates / 'ca.pem'}"
    with jmsclient.connect(url) as connection:
        assert exchange(connection) == "x" * 100_000


def test_sasl_external_authenticates_with_client_certificate(artemis: Any) -> None:
    folder = artemis.certificates
    url = f"amqps://localhost:{artemis.tls_port}?ca_file={folder / 'ca.pem'}&cert_file={folder / 'client.pem'}"
    with jmsclient.connect(f"{url}&key_file={folder / 'client.key'}&sasl=EXTERNAL") as connection:
        assert exchange(connection) == "x" * 100_000


def test_untrusted_ca_error_suggests_ca_file(artemis: Any) -> None:
    with pytest.raises(ConfigurationError, match="ca_file"):
        jmsclient.connect(f"amqps://{user(artemis)}localhost:{artemis.tls_port}")


def test_tls_mismatch_error_suggests_other_scheme(artemis: Any) -> None:
    with pytest.raises(jmsclient.errors.JmsClientError, match="amqp://"):
        jmsclient.connect(f"amqps://{user(artemis)}localhost:{artemis.port}", request_timeout=2.0)
    with pytest.raises(jmsclient.errors.JmsClientError, match="amqps://"):
        jmsclient.connect(f"amqp://{user(artemis)}localhost:{artemis.tls_port}", request_timeout=2.0)


def test_scram_accepts_only_the_correct_password(broker_j: Any) -> None:
    with jmsclient.connect(f"amqp://{user(broker_j)}127.0.0.1:{broker_j.scram_port}?sasl=SCRAM-SHA-256") as connection:
        assert exchange(connection) == "x" * 100_000
    with pytest.raises(ConfigurationError, match="user name and password"):
        jmsclient.connect(f"amqp://{broker_j.user}:wrong@127.0.0.1:{broker_j.scram_port}?sasl=SCRAM-SHA-256")
