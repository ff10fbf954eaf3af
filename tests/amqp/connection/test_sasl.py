"""Tests SASL mechanisms, the choice of a mechanism, and connection settings from URLs."""

from __future__ import annotations

from typing import Any

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.transport.registry import parse_url
from jmsclient_amqp.connection.sasl import Scram, choose_mechanism, saslprep
from jmsclient_amqp.connection.settings import Settings, parse_endpoint

SECRET = "p@s:s/w#r%d+ x%41"


def settings(**values: Any) -> Settings:
    merged = {"host": "broker", "port": 5672, "tls": False, "username": "user", "password": "pencil", **values}
    return Settings(**merged)


# -- SCRAM: the examples of RFC 5802 and RFC 7677 ------------------------------------------------------------------------

RFC = [
    (
        "SCRAM-SHA-1",
        "fyko+d2lbbFgONRv9qkxdawL",
        b"n,,n=user,r=fyko+d2lbbFgONRv9qkxdawL",
        b"r=fyko+d2lbbFgONRv9qkxdawL3rfcNHYJY1ZVvWVs7j,s=QSXCR+Q6sek8bf92,i=4096",
        b"c=biws,r=fyko+d2lbbFgONRv9qkxdawL3rfcNHYJY1ZVvWVs7j,p=v0X8v3Bz2T0CJGbJQyF0X+HI4Ts=",
        b"v=rmF9pqV8S7suAoZWja4dJRkFsKQ=",
    ),
    (
        "SCRAM-SHA-256",
        "rOprNGfwEbeRWgbNEkqO",
        b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO",
        b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
        b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
        b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
    ),
]


@pytest.mark.parametrize(("name", "nonce", "first", "challenge", "final", "proof"), RFC, ids=[row[0] for row in RFC])
def test_scram_matches_rfc_examples(name: str, nonce: str, first: bytes, challenge: bytes, final: bytes, proof: bytes) -> None:
    scram = Scram(settings(), name, nonce)
    assert scram.initial_response() == first
    assert scram.respond(challenge) == final
    with pytest.raises(ConfigurationError, match="did not prove"):
        scram.check_server_verified()
    scram.verify_outcome(proof)
    scram.check_server_verified()


def test_scram_rejects_wrong_server_signature() -> None:
    name, nonce, _, challenge, _, _ = RFC[1]
    scram = Scram(settings(), name, nonce)
    scram.respond(challenge)
    with pytest.raises(ConfigurationError, match="does not know this user's password"):
        scram.respond(b"v=AAAA")


@pytest.mark.parametrize(
    "challenge",
    [
        b"",
        b"r=other,s=QSXCR+Q6sek8bf92,i=4096",
        b"r=mine,s=QSXCR+Q6sek8bf92,i=4096",
        b"r=mine+,s=!!,i=4096",
        b"r=mine+,s=QSXCR+Q6sek8bf92,i=0",
        b"r=mine+,s=QSXCR+Q6sek8bf92,i=1000001",
        b"r=mine+,s=QSXCR+Q6sek8bf92",
    ],
)
def test_scram_rejects_malformed_challenge(challenge: bytes) -> None:
    with pytest.raises(ConfigurationError) as caught:
        Scram(settings(), "SCRAM-SHA-256", "mine").respond(challenge)
    assert "pencil" not in str(caught.value)


def test_credentials_are_normalized_with_saslprep() -> None:
    assert saslprep("I\u00adX") == "IX"
    assert saslprep("\u2168") == "IX"
    assert Scram(settings(username="a=b,c"), "SCRAM-SHA-1", "n").initial_response() == b"n,,n=a=3Db=2Cc,r=n"
    with pytest.raises(ConfigurationError):
        saslprep("a\u0007b")


# -- choosing a mechanism ----------------------------------------------------------------------------------------------

ALL = ("ANONYMOUS", "PLAIN", "SCRAM-SHA-256", "EXTERNAL", "GSSAPI")
NO_CREDENTIALS: dict[str, Any] = {"username": None, "password": None}


@pytest.mark.parametrize(
    ("values", "offered", "chosen"),
    [
        ({}, ALL, "SCRAM-SHA-256"),
        ({"cert_file": "client.pem", "tls": True}, ALL, "EXTERNAL"),
        (NO_CREDENTIALS, ALL, "ANONYMOUS"),
        ({"tls": True}, ("PLAIN", "ANONYMOUS"), "PLAIN"),
        ({"host": "localhost"}, ("PLAIN",), "PLAIN"),
        ({"host": "127.0.0.2"}, ("PLAIN",), "PLAIN"),
        ({"host": "::1"}, ("PLAIN",), "PLAIN"),
        ({"insecure_plain": True}, ("PLAIN",), "PLAIN"),
        ({"mechanisms": ("PLAIN",), "tls": True}, ALL, "PLAIN"),
        ({"mechanisms": ("ANONYMOUS",)}, ALL, "ANONYMOUS"),
    ],
)
def test_strongest_usable_mechanism_is_chosen(values: dict[str, Any], offered: tuple[str, ...], chosen: str) -> None:
    assert choose_mechanism(settings(**values), offered).name == chosen


@pytest.mark.parametrize(
    ("values", "offered", "reason"),
    [
        ({}, ("PLAIN",), r"insecure_plain=yes"),
        (NO_CREDENTIALS, ("PLAIN",), "requires a user name and a password"),
        (NO_CREDENTIALS, ("SCRAM-SHA-1",), "requires a user name and a password"),
        ({}, ("ANONYMOUS",), "offers ANONYMOUS"),
        ({}, (), "offers nothing"),
        ({}, ("GSSAPI",), "offers GSSAPI"),
        ({"mechanisms": ("EXTERNAL",), "tls": True}, ALL, "cert_file"),
    ],
)
def test_no_usable_mechanism_raises_with_reason(values: dict[str, Any], offered: tuple[str, ...], reason: str) -> None:
    with pytest.raises(ConfigurationError, match=reason) as caught:
        choose_mechanism(settings(**values), offered)
    assert "pencil" not in str(caught.value)


def test_plain_sends_credentials_unchanged() -> None:
    configured = settings(host="localhost", username="us:er", password=SECRET)
    assert choose_mechanism(configured, ("PLAIN",)).initial_response() == f"\0us:er\0{SECRET}".encode()


# -- the URL ------------------------------------------------------------------------------------------------------------


def test_url_credentials_are_percent_decoded_once() -> None:
    url = "amqp://us%3Aer:p%40s%3As%2Fw%23r%25d%2B%20x%2541@[::1]:1234?vhost=v%2Fh&sasl=plain,scram-sha-1&idle_timeout=0"
    parsed = parse_endpoint(parse_url(url))
    assert (parsed.host, parsed.port, parsed.username, parsed.password) == ("::1", 1234, "us:er", SECRET)
    assert (parsed.vhost, parsed.mechanisms, parsed.idle_timeout) == ("v/h", ("PLAIN", "SCRAM-SHA-1"), 0.0)
    assert SECRET not in repr(parsed)
    assert parsed.peer == "amqp://[::1]:1234"


@pytest.mark.parametrize(("url", "port"), [("amqp://h", 5672), ("amqps://h", 5671), ("amqp://h:7", 7)])
def test_default_port_depends_on_scheme(url: str, port: int) -> None:
    assert parse_endpoint(parse_url(url)).port == port


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("amqp://", "host:port"),
        ("amqp://h:0", "the port of"),
        ("amqp://h:x", "the port of"),
        ("amqp://h:70000", "65535"),
        ("amqp://::1:5672", "brackets"),
        ("amqp://[::1", "no closing bracket"),
        ("amqp://h/shop/queue", "path"),
        ("amqp://h/shop?vhost=other", "remove one"),
        ("amqp://h?heartbeat=5", "no parameter 'heartbeat'"),
        ("amqp://h?ca_file=x", "amqps"),
        ("amqps://h?key_file=x", "cert_file"),
        ("amqp://h?sasl=GSSAPI", "sasl="),
        ("amqp://h?sasl=", "sasl="),
        ("amqp://h?idle_timeout=1", "idle_timeout"),
        ("amqp://h?idle_timeout=soon", "idle_timeout"),
        ("amqp://h?drain_timeout=0.1", "drain_timeout"),
        ("amqp://h?max_frame_bytes=100", "max_frame_bytes"),
        ("amqps://h?verify=maybe", "verify"),
    ],
)
def test_invalid_url_raises_with_reason(url: str, reason: str) -> None:
    with pytest.raises(ConfigurationError, match=reason.replace("[", r"\[")):
        parse_endpoint(parse_url(url))
