"""Keeps generated input away from the network, from Java, and from the files outside a temporary folder."""

import socket
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import psycopg
import pytest

from jmsclient.history import registry as histories
from jmsclient.system.sqlite_files import DatabaseKind
from jmsclient.transport import registry as backends
from jmsclient_embedded.attach import server


@pytest.fixture(autouse=True)
def _isolated(tmp_path, monkeypatch):
    attempts = []

    def refuse(*arguments, **_):
        attempts.append(arguments)
        raise OSError("generated input must not be connected to")

    def check_file(kind, path, check=DatabaseKind.check_file):
        assert path.is_relative_to(tmp_path.resolve()), "a database outside the temporary folder"
        check(kind, path)

    for name in ("connect", "connect_ex", "bind", "sendto"):
        monkeypatch.setattr(socket.socket, name, refuse)
    for name in ("getaddrinfo", "gethostbyname", "gethostbyname_ex", "gethostbyaddr", "getnameinfo"):
        monkeypatch.setattr(socket, name, refuse)
    monkeypatch.setattr(psycopg, "connect", refuse)  # libpq has its own sockets
    if find_spec("jpype"):
        monkeypatch.setattr("jpype.startJVM", refuse)
    monkeypatch.setattr(server, "create_attach_server", lambda *_: None)
    monkeypatch.setattr(DatabaseKind, "check_file", check_file)  # the first step in opening a store or a history
    for registry in (backends, histories):  # scanning the installed packages would take most of the time
        monkeypatch.setattr(registry, "entry_points", cache(registry.entry_points))
    monkeypatch.delenv("CLASSPATH", raising=False)
    monkeypatch.chdir(tmp_path)
    Path("empty").touch()
    Path("binary").write_bytes(bytes(range(256)))
    yield
    assert attempts == []
