"""A private socket's listener neither fails nor busy-loops when the process has very many file descriptors or none left."""

from __future__ import annotations

import errno
import os
import resource
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from jmsclient.system import sockets as private_socket
from jmsclient.system import unix_sockets
from jmsclient.system.sockets import PrivateListener, connect_privately
from tests.support.waiting import TIMEOUT


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "private.sock"


@pytest.fixture
def listen(path: Path) -> Iterator[Callable[..., list[Exception]]]:
    """Return a function that starts a listener thread and returns the list of errors that the listener reports."""
    running: list[tuple[PrivateListener, threading.Thread]] = []

    def listen(wrap: Callable[[socket.socket], Any] = lambda acceptor: acceptor) -> list[Exception]:
        errors: list[Exception] = []
        listener = PrivateListener(path, 8, errors.append)
        listener._acceptor = wrap(listener._acceptor)
        thread = threading.Thread(target=listener.run, args=(send_greeting,))
        thread.start()
        running.append((listener, thread))
        return errors

    yield listen
    for listener, thread in running:
        listener.stop()
        thread.join(TIMEOUT)
        assert not thread.is_alive()
    assert not path.exists()


def send_greeting(connected: socket.socket) -> None:
    with connected:
        connected.sendall(b"here")


def read_greeting(path: Path) -> bytes:
    with closing(connect_privately(path, TIMEOUT)) as connected:
        return connected.recv(4)


@pytest.fixture
def a_thousand_files() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < 2048:
        pytest.skip(f"this system allows {hard} open files")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
    files = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
    yield
    for file in files:
        os.close(file)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.usefixtures("a_thousand_files")
def test_listener_works_with_more_than_1024_open_files(path: Path, listen: Callable[..., list[Exception]]) -> None:
    assert listen() == []
    assert read_greeting(path) == b"here"


class ExhaustedAcceptor:
    """Wraps an acceptor so that its first `times` accepts fail with EMFILE."""

    def __init__(self, acceptor: socket.socket, times: int) -> None:
        self._acceptor, self._times = acceptor, times

    def accept(self) -> Any:
        self._times -= 1
        if self._times >= 0:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return self._acceptor.accept()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._acceptor, name)


def test_listener_backs_off_and_reports_once_when_out_of_descriptors(
    path: Path, listen: Callable[..., list[Exception]], monkeypatch: pytest.MonkeyPatch
) -> None:
    waits: list[tuple[float | None, int]] = []
    readable = private_socket._readable

    def recorded(timeout: float | None, *sockets: socket.socket) -> bool:
        waits.append((timeout, len(sockets)))
        return readable(timeout, *sockets)

    monkeypatch.setattr(private_socket, "_readable", recorded)
    monkeypatch.setattr(private_socket, "ACCEPT_RETRY_DELAY", 0.01)
    errors = listen(lambda acceptor: ExhaustedAcceptor(acceptor, 3))
    assert read_greeting(path) == b"here"
    assert len(errors) == 1
    assert waits[:7] == [(None, 2), (0.01, 1)] * 3 + [(None, 2)]  # during the delay, the listener polls only its stop socket


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # Python 3.12 warns of a fork beside threads
def test_forked_child_does_not_keep_parents_socket_listening(path: Path) -> None:
    """Otherwise a killed worker could not restart while a child process of one of its handlers is alive."""
    listener = PrivateListener(path, 8, lambda _: None)
    parent_end, child_end = socket.socketpair()
    child = os.fork()
    if not child:
        parent_end.close()
        child_end.send(b"I live")
        child_end.recv(1)  # wait until the parent has finished its check
        os._exit(0)
    child_end.close()
    with parent_end:
        assert parent_end.recv(6) == b"I live"
        listener.disown()  # simulates the exit of the parent process
        with pytest.raises(ConnectionRefusedError):
            connect_privately(path, TIMEOUT)
    assert os.waitpid(child, 0)[1] == 0


def test_socket_of_another_user_is_not_trusted(
    path: Path, listen: Callable[..., list[Exception]], monkeypatch: pytest.MonkeyPatch
) -> None:
    listen()
    monkeypatch.setattr(os, "geteuid", lambda: 12345)
    monkeypatch.setattr(unix_sockets, "_CREDENTIALS", ForeignCredentials)
    with pytest.raises(PermissionError, match=r"user \(4711\) is listening on"):
        connect_privately(path, TIMEOUT)


class ForeignCredentials:
    """Fake peer credentials of a listener that runs as neither this user nor root."""

    size = unix_sockets._CREDENTIALS.size

    @staticmethod
    def unpack(raw: bytes) -> tuple[int, int, int]:
        return 1, 4711, 1
