"""Tests connections that the broker refuses after SASL: a client id in use, an unknown virtual host, or an anonymous user.

Each error is raised immediately and names the cause and a fix.
"""

from __future__ import annotations

import secrets
from typing import Any

import pytest

import jmsclient
from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError
from jmsclient_amqp.primitives import described, encode_list, symbol, text
from tests.support.amqp.peer import CLOSE, OPEN, SASL, Conversation, Frame, Peer
from tests.support.waiting import TIMEOUT


def refused(url: str, **options: Any) -> JmsClientError:
    with pytest.raises(JmsClientError) as caught:
        jmsclient.connect(f"{url}{'&' if '?' in url else '?'}reconnect=no", request_timeout=TIMEOUT, **options)
    return caught.value


@pytest.mark.parametrize(
    ("name", "client_id", "kind", "reason"),
    [
        ("amqp:invalid-field", "me", ConnectionLostError, "client id 'me'.*use another id"),
        ("amqp:invalid-field", None, ConnectionLostError, "check the broker's log"),
        ("amqp:not-found", None, ConfigurationError, r"\?vhost=NAME"),
        ("amqp:unauthorized-access", None, ConfigurationError, "check user name, password and permissions"),
    ],
)
def test_close_during_open_raises_with_reason_and_fix(
    peer: Peer, name: str, client_id: str | None, kind: type[JmsClientError], reason: str
) -> None:
    def close(conversation: Conversation, frame: Frame) -> None:
        conversation.send(0, OPEN, text("peer"))
        conversation.send(0, CLOSE, described(0x1D, encode_list([symbol(name), text("because")])))

    peer.on[OPEN] = close
    error = refused(peer.url, client_id=client_id)
    assert isinstance(error, kind)
    assert "because" in str(error)
    with pytest.raises(type(error), match=reason):
        raise error


def test_second_sasl_header_raises_credentials_error(peer: Peer) -> None:
    """Some brokers complete SASL for an anonymous user and then send the SASL header again."""
    peer.header = SASL
    error = refused(peer.url)
    assert isinstance(error, ConfigurationError)
    assert "user name and a password" in str(error)


@pytest.mark.real
@pytest.mark.timeout(300)
def test_anonymous_login_is_refused(url: str) -> None:
    authority = url.partition("@")[2]
    error = refused(f"amqp://{authority}")
    assert isinstance(error, ConfigurationError)
    assert "user name" in str(error)


@pytest.mark.real
@pytest.mark.timeout(300)
def test_client_id_is_exclusive_to_one_connection(url: str) -> None:
    client_id = f"mine-{secrets.token_hex(4)}"
    with jmsclient.connect(url, client_id=client_id) as first:
        if first.metadata.provider_name == "RabbitMQ":  # RabbitMQ does not check client ids
            jmsclient.connect(url, client_id=client_id).close()
        else:
            error = refused(url, client_id=client_id)
            assert isinstance(error, ConnectionLostError), "a connection that is made again tries on"
            assert client_id in str(error)
    jmsclient.connect(url, client_id=client_id).close()


@pytest.mark.real
@pytest.mark.timeout(300)
@pytest.mark.parametrize(("broker", "reason"), [("broker_j", "virtual host"), ("rabbitmq", "permissions")])
def test_unknown_virtual_host_raises_configuration_error(broker: str, reason: str, request: pytest.FixtureRequest) -> None:
    running: Any = request.getfixturevalue(broker)
    error = refused(f"{running.url}?vhost=vhost:nowhere")
    assert isinstance(error, ConfigurationError)
    assert reason in str(error)
    if broker == "rabbitmq":
        jmsclient.connect(f"{running.url}?vhost=vhost:/").close()
        assert reason in str(refused(f"{running.url}?vhost=nowhere"))
