"""Tests the socket of a store (FILE.sock): permissions, the handshake, and shutdown of the server or a client."""

from __future__ import annotations

import os
import resource
import socket
import stat
import threading
from pathlib import Path

import pytest

from jmsclient import connect as connect_publicly
from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    IllegalStateError,
    StoreInUseError,
)
from jmsclient.transport.contract import ACCEPT, Transport
from jmsclient.transport.registry import parse_url
from jmsclient_embedded.attach import server
from jmsclient_embedded.attach.connector import attach
from jmsclient_embedded.transport import EmbeddedBackend
from tests.support.embedded.attach import AttachedClient, EventRecorder, RawClient, close_client, fresh_name, threads_named
from tests.support.embedded.client import Client, Connect, Listener
from tests.support.waiting import TIMEOUT, wait_until


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


@pytest.fixture
def name() -> str:
    return fresh_name()


@pytest.fixture
def url(store: Path, name: str) -> str:
    return f"embedded:{name}?store={store}"


@pytest.fixture
def holder(connect: Connect) -> Client:
    """Return a client in the process that holds the store. The broker's invariants are checked at teardown."""
    return connect()


def socket_of(store: Path) -> Path:
    return store.with_name(store.name + ".sock")


# -- the socket file -------------------------------------------------------------------------------------------------


def test_socket_is_private_regardless_of_umask(connect: Connect, store: Path) -> None:
    before = os.umask(0)
    try:
        connect()
        assert stat.S_IMODE(socket_of(store).stat().st_mode) == 0o600
        assert stat.S_ISSOCK(socket_of(store).stat().st_mode)
    finally:
        os.umask(before)


def test_socket_is_private_without_fchmod_support(connect: Connect, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError("not on this platform")

    before = os.umask(0)
    try:
        monkeypatch.setattr(os, "fchmod", refuse)
        connect()
        assert stat.S_IMODE(socket_of(store).stat().st_mode) == 0o600
        assert os.umask(0) == 0
    finally:
        os.umask(before)


def test_socket_is_not_created_if_it_cannot_be_private(connect: Connect, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fchmod", lambda *_: None)
    before = os.umask(0)
    try:
        with EventRecorder() as recorder:
            connect()
    finally:
        os.umask(before)
    assert [event.fields["path"] for event in recorder.named("socket_unavailable")] == [str(socket_of(store))]
    assert not socket_of(store).exists()


def test_broker_close_removes_socket_and_stops_threads(connect: Connect, store: Path, name: str) -> None:
    holder = connect()
    attached = AttachedClient(store)
    assert threads_named(name, "socket")
    assert threads_named(name, "client-1")
    close_client(holder)
    assert not socket_of(store).exists()
    assert attached.listener.connection_lost.wait(TIMEOUT)
    wait_until(lambda: not threads_named(name), message=f"{threads_named(name)} are left")
    wait_until(lambda: not threads_named("embedded-attached"))


def test_stale_socket_is_replaced(connect: Connect, store: Path) -> None:
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(socket_of(store)))
    connect().send("a")
    assert AttachedClient(store).take(1)[1][0].content.body() == "a"


def test_regular_file_at_socket_path_is_preserved(connect: Connect, store: Path) -> None:
    socket_of(store).write_text("mine")
    with EventRecorder() as recorder:
        holder = connect()
    (event,) = recorder.named("socket_unavailable")
    assert "move or remove it" in event.text
    holder.send("the store works all the same")
    close_client(holder)
    assert socket_of(store).read_text() == "mine"


def test_overlong_socket_path_warns_and_disables_attach(connect: Connect, tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 30)
    folder.mkdir()
    with EventRecorder() as recorder:
        holder = connect(f"embedded:{fresh_name()}?store={folder / 'shop.db'}")
    (event,) = recorder.named("socket_unavailable")
    assert "too long" in event.text
    assert str(folder) in event.text
    holder.send("a")
    assert holder.states() == [("visible", 0)]
    with pytest.raises(OSError, match="too long"):
        attach(folder / "shop.db", parse_url("embedded:"), Listener())


def test_same_process_can_reopen_store_immediately(connect: Connect, store: Path) -> None:
    for number in range(5):
        holder = connect()
        attached = AttachedClient(store)
        attached.send(str(number))
        close_client(holder)
        assert attached.listener.connection_lost.wait(TIMEOUT)
    assert connect().states() == [("visible", 0)] * 5


# -- shutdown of the store's holder ----------------------------------------------------------------------------------


def test_closing_the_store_holder_reports_the_reason_and_requeues_messages(connect: Connect, store: Path) -> None:
    holder = connect()
    attached = AttachedClient(store)
    attached.send("a", "b")
    receiver, arrivals = attached.take(2)
    receiver.handing_over(arrivals[:1])
    arrivals[0].handed_over = True
    close_client(holder)
    assert attached.listener.connection_lost.wait(TIMEOUT)
    (error,) = attached.listener.errors
    assert isinstance(error, ConnectionLostError)
    assert "has closed it" in str(error)
    receiver.settle(arrivals, ACCEPT)
    with pytest.raises(ConnectionLostError):
        attached.send("c")
    assert connect().states() == [("visible", 1), ("visible", 0)]


def test_attached_client_does_not_keep_store_open(connect: Connect, store: Path) -> None:
    holder = connect()
    AttachedClient(store)
    close_client(holder)
    assert not store.with_name("shop.db.lock").exists()


# -- attach=yes ------------------------------------------------------------------------------------------------------------


def test_attaching_to_a_store_that_is_not_in_use_opens_the_store(url: str, store: Path) -> None:
    with connect_publicly(f"{url}&attach=yes") as connection:
        assert connection._core.transport.in_process
        assert socket_of(store).exists()
    assert not socket_of(store).exists()


def test_simultaneous_clients_all_attach_even_if_they_exceed_the_listen_backlog(
    connect: Connect, store: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """More clients connect at once than the listen backlog can hold."""
    monkeypatch.setattr(server, "_BACKLOG", 1)
    connect()
    gate = threading.Barrier(30)
    transports: list[Transport] = []

    def attach_client() -> None:
        gate.wait(TIMEOUT)
        url = f"embedded:{fresh_name()}?store={store}&attach=yes"
        transports.append(EmbeddedBackend().connect(parse_url(url), Listener(), deadline=None))

    threads = [threading.Thread(target=attach_client) for _ in range(30)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(2 * TIMEOUT)
    assert len(transports) == 30
    for transport in transports:
        transport.close(None)


def test_symlink_resolves_to_same_store(connect: Connect, store: Path, tmp_path: Path) -> None:
    """The lock file and the socket of the store are found through any path to the store."""
    connect()
    (tmp_path / "elsewhere").mkdir()
    link = tmp_path / "elsewhere" / "link.db"
    link.symlink_to(store)
    with pytest.raises(StoreInUseError):
        connect(f"embedded:{fresh_name()}?store={link}")
    with connect_publicly(f"embedded:{fresh_name()}?store={link}&attach=yes") as connection:
        assert not connection._core.transport.in_process


@pytest.mark.parametrize("path", ["ring.db", "%00"])
def test_unresolvable_store_path_is_rejected(tmp_path: Path, path: str) -> None:
    (tmp_path / "ring.db").symlink_to(tmp_path / "ring.db")
    with pytest.raises(ConfigurationError, match="expected the path of a file"):
        EmbeddedBackend().connect(parse_url(f"embedded:?store={tmp_path}/{path}"), Listener(), deadline=None)


def test_invalid_attach_parameter_is_named_in_error() -> None:
    for parameters, message in (("attach=perhaps&store=x", "attach='perhaps'"), ("attach=yes", "store=FILE")):
        with pytest.raises(ConfigurationError, match=message):
            EmbeddedBackend().connect(parse_url(f"embedded:?{parameters}"), Listener(), deadline=None)


def test_attach_with_conflicting_parameters_is_rejected(holder: Client, store: Path) -> None:
    AttachedClient(store, "?redelivery_delay=-1")
    with pytest.raises(ConfigurationError, match="other parameters"):
        AttachedClient(store, "?redelivery_limit=3")
    with pytest.raises(ConfigurationError, match="other parameters"):
        AttachedClient(store, "?consumption_paused=true")
    with pytest.raises(ConfigurationError, match="nonsense"):
        AttachedClient(store, "?nonsense=3")


def test_client_id_is_unique_across_attached_clients(holder: Client, store: Path) -> None:
    first = AttachedClient(store, client_id="shop")
    with pytest.raises(IllegalStateError, match="'shop'"):
        AttachedClient(store, client_id="shop")
    first.transport.close(None)
    wait_until(lambda: not holder.broker.client_ids)
    AttachedClient(store, client_id="shop")


def test_protocol_version_mismatch_is_rejected_with_advice(holder: Client, store: Path) -> None:
    with RawClient(store, greet=False) as raw:
        raw.send_frame({"hello": {"product": "jmsclient-embedded", "protocol": 99}, "parameters": {}, "client_id": None})
        name, (text,) = raw.read_frame().header["refused"]
        assert name == "StoreInUseError"
        assert "protocol 99" in text
        assert "same version" in text
        assert raw.closed_by_peer()


def test_socket_works_with_high_file_descriptors(connect: Connect, store: Path) -> None:
    """`select` would reject file descriptors of 1,024 and above."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, max(soft, 2048)), hard))
    files = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
    try:
        holder = connect()
        AttachedClient(store).send("a")
        close_client(holder)
    finally:
        for file in files:
            os.close(file)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_descriptor_exhaustion_is_reported_once_and_recovers(
    connect: Connect, store: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.system.sockets.ACCEPT_RETRY_DELAY", 0.001)
    refusals, real_admit = 3, server.AttachServer._admit

    def admit(self: server.AttachServer, connected: socket.socket) -> None:
        nonlocal refusals
        refusals -= 1
        if refusals < 0:
            real_admit(self, connected)
            return
        connected.close()
        raise OSError(24, "Too many open files")

    monkeypatch.setattr(server.AttachServer, "_admit", admit)
    connect()
    with EventRecorder() as recorder:
        for _ in range(3):
            with RawClient(store, greet=False) as raw:
                assert raw.closed_by_peer()
        AttachedClient(store).send("a")
    assert len(recorder.named("client_not_accepted")) == 1


def test_clients_beyond_maximum_are_rejected(holder: Client, store: Path, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAX_CLIENTS", 2)
    first = AttachedClient(store)
    AttachedClient(store)
    with pytest.raises(StoreInUseError, match="2 processes are attached"):
        AttachedClient(store)
    first.transport.close(None)
    wait_until(lambda: len(threads_named(name, "-read")) < 2)
    AttachedClient(store).send("a")


def test_client_without_handshake_is_disconnected(connect: Connect, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    connect()
    with monkeypatch.context() as patched:
        patched.setattr(server, "HELLO_TIMEOUT", 0.05)
        with RawClient(store, greet=False) as silent:
            assert silent.closed_by_peer()
    AttachedClient(store).send("a")
