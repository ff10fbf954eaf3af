"""Tests that a failed connection attempt raises within the timeout, names the cause and a fix, and leaves no thread."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, RequestTimeoutError
from jmsclient.testing import ManualClock
from jmsclient_amqp.connection import connector
from tests.support.amqp.connection_errors import QUOTED, SECRET, TIMEOUT, connect, refused, responds_with, server
from tests.support.amqp.peer import Peer
from tests.support.certificates import issue

ANSWERS = {
    "HTTP": (b"HTTP/1.1 400 Bad Request\r\n\r\n", ConfigurationError, "HTTP"),
    "HTML": (b"<!DOCTYPE html><html>", ConfigurationError, "HTTP"),
    "AMQP 0-9-1": (b"AMQP\x00\x00\x09\x01", ConfigurationError, "rabbitmq_amqp1_0"),
    "AMQP wants TLS": (b"AMQP\x02\x01\x00\x00", ConfigurationError, "amqps://"),
    "AMQP without SASL": (b"AMQP\x00\x01\x00\x00", ConfigurationError, "ANONYMOUS"),
    "TLS alert": (b"\x15\x03\x01\x00\x02\x02\x16", ConfigurationError, "amqps://"),
    "SSH": (b"SSH-2.0-OpenSSH_9.2\r\n", ConfigurationError, "does not speak AMQP 1.0"),
    "Redis": (b"-ERR unknown command 'AMQP'\r\n", ConfigurationError, "does not speak AMQP 1.0"),
    "three letters": (b"no\n", ConfigurationError, "does not speak AMQP 1.0"),
    "nothing": (b"", ConnectionLostError, "closed the connection"),
    "half a header": (b"AMQP\x03", ConnectionLostError, "closed the connection"),
    "garbage for mechanisms": (b"AMQP\x03\x01\x00\x00" + b"\xff" * 64, ConfigurationError, "does not speak AMQP 1.0"),
    "an endless frame": (b"AMQP\x03\x01\x00\x00\x7f\xff\xff\xff\x02\x01\x00\x00", ConfigurationError, "does not speak AMQP 1.0"),
    "a frame of nonsense": (
        b"AMQP\x03\x01\x00\x00\x00\x00\x00\x0c\x02\x01\x00\x00\x01\x01\x01\x01",
        ConfigurationError,
        "AMQP 1.0",
    ),
}


@pytest.mark.parametrize(("data", "kind", "text"), ANSWERS.values(), ids=ANSWERS.keys())
@pytest.mark.parametrize("stays", [False, True], ids=["closes", "stays"])
@pytest.mark.slow_except(6)
def test_non_amqp_1_0_response_is_identified_in_the_error(data: bytes, kind: type[JmsClientError], text: str, stays: bool) -> None:
    silent = stays and kind is ConnectionLostError
    with server(responds_with(data, keep_open=stays)) as port:
        error = refused(f"amqp://user:{QUOTED}@127.0.0.1:{port}", 1.0 if silent else TIMEOUT)
    if silent:
        assert isinstance(error, RequestTimeoutError)
    else:
        assert isinstance(error, kind)
        assert text in str(error)
    assert f"127.0.0.1:{port}" in str(error)


def test_unresponsive_peer_times_out() -> None:
    with server(responds_with(b"", keep_open=True)) as port:
        error = refused(f"amqp://127.0.0.1:{port}", 0.3, ManualClock())  # only the wait for the peer may time out
    assert isinstance(error, RequestTimeoutError)
    assert "amqps://" in str(error)


def test_missing_open_frame_times_out() -> None:
    with Peer() as peer:
        peer.on[0x10] = lambda conversation, frame: None
        error = refused(peer.url, 0.3)
    assert isinstance(error, RequestTimeoutError)


def test_refused_connection_error_suggests_default_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    error = refused(f"amqp://user:{QUOTED}@127.0.0.1:{port}")
    assert isinstance(error, ConnectionLostError)
    assert "nothing listens on that port; check the host and port, and that the broker is running" in str(error)
    assert "usually on port 5672" in str(error)
    assert "usually on port 5671" in str(refused(f"amqps://127.0.0.1:{port}"))


def test_unknown_host_is_named_in_the_error() -> None:
    error = refused(f"amqp://user:{QUOTED}@no-such-host.invalid:5672", 10)
    assert isinstance(error, ConnectionLostError)
    assert "no-such-host.invalid" in str(error)
    assert "check its spelling" in str(error)


@pytest.mark.parametrize("host", ["a" * 70 + ".example", "two..dots", "größe" * 20])
def test_invalid_host_name_raises_configuration_error(host: str) -> None:
    error = refused(f"amqp://user:{QUOTED}@{host}:5672")
    assert isinstance(error, ConfigurationError)
    assert "63 characters" in str(error)


def test_hanging_dns_lookup_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """`getaddrinfo` has no timeout, so the client must call it on another thread."""
    release = threading.Event()
    lookup_threads: list[threading.Thread] = []

    def hanging_lookup(*_: object, **__: object) -> None:
        lookup_threads.append(threading.current_thread())
        release.wait()
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    monkeypatch.setattr(socket, "getaddrinfo", hanging_lookup)
    try:
        with pytest.raises(RequestTimeoutError, match=r"DNS lookup .* 'broker\.example'"):
            connect("amqp://broker.example", 0.2)
    finally:
        release.set()
    for thread in lookup_threads:
        thread.join()


def test_connect_timeout_is_divided_among_host_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise an unresponsive first address would use up the timeout, or three such addresses would triple it."""
    shares: list[float] = []
    connect_to = connector._connect_address

    def connected_to(address: object, timeout: float) -> socket.socket:
        shares.append(timeout)
        if len(shares) < 3:
            raise TimeoutError
        return connect_to(address, timeout)

    with Peer() as peer:
        addresses = socket.getaddrinfo("127.0.0.1", peer.port, type=socket.SOCK_STREAM) * 3
        monkeypatch.setattr(connector, "_resolve", lambda settings: addresses)
        monkeypatch.setattr(connector, "_connect_address", connected_to)
        transport = connect(peer.url, 30.0)
        transport.close(None)
    assert shares == [pytest.approx(30.0 / 3, abs=3.0), pytest.approx(30.0 / 2, abs=3.0), pytest.approx(30.0, abs=3.0)]


def test_wrong_password_error_names_the_user() -> None:
    with Peer() as peer:
        peer.sasl_code = 1
        error = refused(f"amqp://us%3Aer:{QUOTED}@127.0.0.1:{peer.port}")
        assert peer.credentials == [("PLAIN", f"\0us:er\0{SECRET}".encode())]
    assert isinstance(error, ConfigurationError)
    assert "'us:er'" in str(error)


def test_temporary_sasl_failure_raises_connection_lost() -> None:
    with Peer() as peer:
        peer.sasl_code = 4
        assert isinstance(refused(peer.url), ConnectionLostError)


def test_unauthorized_close_after_open_raises_configuration_error() -> None:
    from tests.support.amqp.peer import CLOSE, described, encode_list, symbol, text

    with Peer() as peer:

        def close(conversation, frame):  # type: ignore[no-untyped-def]
            reason = described(0x1D, encode_list([symbol("amqp:unauthorized-access"), text("not you")]))
            conversation.send(0, 0x10, text("peer"))
            conversation.send(0, CLOSE, reason)

        peer.on[0x10] = close
        error = refused(peer.url)
    assert isinstance(error, ConfigurationError)
    assert "not you" in str(error)


def test_garbage_after_sasl_raises_connection_lost() -> None:
    with Peer() as peer:
        peer.on[0x10] = lambda conversation, frame: conversation.socket.sendall(b"\x00" * 64)
        assert isinstance(refused(peer.url), ConnectionLostError)


# -- TLS ----------------------------------------------------------------------------------------------------------------


KEY_PASSWORD = "k3y/+%41"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a CA and server certificates: valid, expired, for another host, and without an authority key identifier."""
    folder = tmp_path_factory.mktemp("tls")
    ca = issue("test authority").write(folder / "ca")
    good = issue("good", ca, ["localhost", "127.0.0.1", "::1"]).write(folder / "good")
    issue("other", ca, ["elsewhere.example"]).write(folder / "other")
    issue("expired", ca, ["localhost", "127.0.0.1"], days=-1).write(folder / "expired")
    issue("brief", ca, ["localhost"], authority_key_id=False).write(folder / "brief")
    issue("stranger").write(folder / "stranger")
    (folder / "locked.key").write_bytes(good.key_pem(KEY_PASSWORD))
    return folder


def tls_server(
    certificates: Path, name: str, serve: Callable[[socket.socket], None], *, requires_client_cert: bool = False
) -> contextlib.AbstractContextManager[int]:
    """Start a TLS server with the named certificate. With `requires_client_cert`, the client needs a certificate from the CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / f"{name}.pem", certificates / f"{name}.key")
    if requires_client_cert:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(certificates / "ca.pem")

    def encrypted(connection: socket.socket) -> None:
        with context.wrap_socket(connection, server_side=True, do_handshake_on_connect=False) as tls_socket:
            try:
                tls_socket.do_handshake()
            except ssl.SSLError:
                tls_socket.settimeout(5)
                while socket.socket.recv(tls_socket, 4096):  # unread data would cause a reset, which may discard the TLS alert
                    pass
            else:
                serve(tls_socket)

    return server(encrypted)


BAD_CERTIFICATES = [
    ("expired", "?ca_file={ca}", "expired"),
    ("other", "?ca_file={ca}", "host name"),
    ("good", "", "ca_file"),
]


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
@pytest.mark.parametrize(("name", "query", "text"), BAD_CERTIFICATES, ids=[row[0] for row in BAD_CERTIFICATES])
@pytest.mark.slow_except(2)
def test_invalid_server_certificate_is_refused_with_reason(certificates: Path, host: str, name: str, query: str, text: str) -> None:
    with tls_server(certificates, name, responds_with(b"")) as port:
        error = refused(f"amqps://user:{QUOTED}@{host}:{port}{query.format(ca=certificates / 'ca.pem')}", 5)
    assert isinstance(error, ConfigurationError)
    assert text in str(error) or (name == "other" and "address" in str(error))


def test_certificate_failing_strict_checks_suggests_reissuing(certificates: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python 3.13 and later verify strictly, and their error does not explain why a long-used CA no longer works."""
    lenient = ssl.create_default_context

    def strict(**settings: Any) -> ssl.SSLContext:
        context = lenient(**settings)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    with tls_server(certificates, "brief", responds_with(b"")) as port:
        error = refused(f"amqps://user:{QUOTED}@localhost:{port}?ca_file={certificates / 'ca.pem'}", 5)
    assert isinstance(error, ConfigurationError)
    assert "reissue it" in str(error)


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
def test_valid_certificate_is_accepted_by_host_name_and_ip(certificates: Path, host: str) -> None:
    with tls_server(certificates, "good", responds_with(b"HTTP/1.1 400\r\n")) as port:
        error = refused(f"amqps://user:{QUOTED}@{host}:{port}?ca_file={certificates / 'ca.pem'}", 5)
    assert "HTTP" in str(error)  # the TLS handshake succeeded


@pytest.mark.parametrize(("name", "text"), [("good", "HTTP"), ("other", "another address")])
def test_certificate_is_verified_against_ipv6_address(
    certificates: Path, monkeypatch: pytest.MonkeyPatch, name: str, text: str
) -> None:
    """The address in the URL is verified. The socket itself uses IPv4, because not every machine has IPv6."""
    with tls_server(certificates, name, responds_with(b"HTTP/1.1 400\r\n")) as port:
        monkeypatch.setattr(connector, "_resolve", lambda settings: socket.getaddrinfo("127.0.0.1", port, type=socket.SOCK_STREAM))
        error = refused(f"amqps://user:{QUOTED}@[::1]:{port}?ca_file={certificates / 'ca.pem'}", 5)
    assert text in str(error)
    assert f"amqps://[::1]:{port}" in str(error)


CLIENT_CERTIFICATE_CASES = [
    ("", ConfigurationError, "requires a client certificate"),
    ("&cert_file={stranger.pem}&key_file={stranger.key}", ConfigurationError, "does not accept the client certificate"),
    ("&cert_file={good.pem}&key_file={good.key}", ConfigurationError, "HTTP"),  # the TLS handshake succeeded
    ("&cert_file={good.pem}&key_file={locked.key}&key_password=k3y%2F%2B%2541", ConfigurationError, "HTTP"),
    ("&cert_file={good.pem}&key_file={locked.key}&key_password=wr0ng-0ne", ConfigurationError, "cannot be used"),
    ("&cert_file={good.pem}&key_file={locked.key}", ConfigurationError, "cannot be used"),
    ("&cert_file={good.pem}&key_file={other.key}", ConfigurationError, "cannot be used"),
]


@pytest.mark.parametrize(("query", "kind", "text"), CLIENT_CERTIFICATE_CASES)
def test_client_certificate_errors_give_reason_and_hide_key_password(
    certificates: Path, query: str, kind: type[JmsClientError], text: str
) -> None:
    for name in ("good.pem", "good.key", "stranger.pem", "stranger.key", "locked.key", "other.key"):
        query = query.replace(f"{{{name}}}", str(certificates / name))
    with tls_server(certificates, "good", responds_with(b"HTTP/1.1 400\r\n"), requires_client_cert=True) as port:
        error = refused(f"amqps://user:{QUOTED}@localhost:{port}?ca_file={certificates / 'ca.pem'}{query}", 5)
    assert isinstance(error, kind)
    assert text in str(error)
    for secret in (KEY_PASSWORD, "k3y%2F", "wr0ng-0ne"):
        assert secret not in str(error)


def test_reset_during_tls_login_suggests_client_certificate(certificates: Path) -> None:
    with tls_server(certificates, "good", lambda connection: None) as port:
        error = refused(f"amqps://localhost:{port}?ca_file={certificates / 'ca.pem'}", 5)
    assert isinstance(error, ConnectionLostError)
    assert "cert_file" in str(error)


def test_disabled_verification_connects_and_warns_once(certificates: Path, caplog: pytest.LogCaptureFixture) -> None:
    with tls_server(certificates, "other", responds_with(b"HTTP/1.1 400\r\n")) as port:
        assert "HTTP" in str(refused(f"amqps://localhost:{port}?verify=no", 5))
        refused(f"amqps://localhost:{port}?verify=no", 0.1)
    warnings = [record.getMessage() for record in caplog.records if "verify=no" in record.getMessage()]
    assert len(warnings) == 1
    assert "ca_file=" in warnings[0]


@pytest.mark.slow
def test_tls_to_plain_port_suggests_amqp_scheme() -> None:
    with Peer() as peer:
        error = refused(f"amqps://127.0.0.1:{peer.port}")
    assert "amqp://" in str(error)
    with server(responds_with(b"AMQP\x00\x01\x00\x00")) as port:
        assert "amqp://" in str(refused(f"amqps://127.0.0.1:{port}"))
    with server(responds_with(b"", keep_open=True)) as port:
        # The clock stands still, so that loading the CA certificates cannot use up the timeout before the handshake.
        assert "amqp://" in str(refused(f"amqps://127.0.0.1:{port}", 1.0, ManualClock()))


def test_missing_ca_file_is_named_in_the_error(tmp_path: Path, certificates: Path) -> None:
    with server(responds_with(b"", keep_open=True)) as port:
        error = refused(f"amqps://127.0.0.1:{port}?ca_file={tmp_path / 'absent.pem'}")
    assert isinstance(error, ConfigurationError)
    assert "absent.pem" in str(error)


def resolve_to(monkeypatch: pytest.MonkeyPatch, *ports: int) -> None:
    addresses = [socket.getaddrinfo("127.0.0.1", port, type=socket.SOCK_STREAM)[0] for port in ports]
    monkeypatch.setattr(connector, "_resolve", lambda settings: addresses)


@pytest.mark.parametrize("answer", ["nothing", "HTTP", "half a header"])
def test_next_address_is_tried_after_a_failed_handshake(monkeypatch: pytest.MonkeyPatch, answer: str) -> None:
    with server(responds_with(ANSWERS[answer][0])) as port, Peer() as peer:
        resolve_to(monkeypatch, port, peer.port)
        connect(peer.url).close(None)
        assert len(peer.conversations) == 1


def test_next_address_is_tried_after_a_failed_open(monkeypatch: pytest.MonkeyPatch) -> None:
    with Peer() as broken, Peer() as peer:
        broken.on[0x10] = lambda conversation, frame: conversation.socket.shutdown(socket.SHUT_RDWR)
        resolve_to(monkeypatch, broken.port, peer.port)
        connect(peer.url).close(None)
        assert (len(broken.conversations), len(peer.conversations)) == (1, 1)


def test_refused_password_is_not_tried_at_the_next_address(monkeypatch: pytest.MonkeyPatch) -> None:
    with Peer() as first, Peer() as second:
        first.sasl_code = 1
        resolve_to(monkeypatch, first.port, second.port)
        assert isinstance(refused(f"amqp://user:{QUOTED}@127.0.0.1:{first.port}"), ConfigurationError)
        assert not second.credentials
