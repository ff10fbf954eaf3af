"""The networks that can be cut at a step: `java/Wire.java` for the stand-ins, and a relay for ActiveMQ Classic."""

import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Protocol
from urllib.parse import urlsplit

import jpype

from tests.jvm.cuts.plan import Plan

OPENWIRE_COMMANDS = {
    1: "WireFormatInfo",
    3: "ConnectionInfo",
    4: "SessionInfo",
    5: "ConsumerInfo",
    6: "ProducerInfo",
    7: "TransactionInfo",
    11: "ShutdownInfo",
    12: "RemoveInfo",
    20: "MessagePull",
    22: "MessageAck",
    28: "TextMessage",
}
_LENGTH_BYTES = 4


class Network(Protocol):
    url: str
    """The provider's URL through this network."""

    def follow(self, plan: Plan) -> None:
        """Pass each remote call to `plan`, and cut when it says so."""

    def cut(self) -> None:
        """End every connection."""


class StandInWire:
    """Its steps are the JMS and JNDI calls that need a server. Java must be running."""

    def __init__(self, url: str) -> None:
        self.url = url.replace("=IbmMqDouble", "=WiredIbmMq").replace("=WebLogicStandIn", "=WiredWebLogic")
        self._wire = jpype.JClass("Wire")

    def follow(self, plan: Plan) -> None:
        self._wire.awaitsListener = plan.cut is not None and plan.cut.listener == "early"
        self._wire.sideOfCut = jpype.JProxy("java.util.function.Function", dict={"apply": lambda call: plan.side_of_cut(str(call))})
        self._wire.onCut = jpype.JProxy("java.lang.Runnable", dict={"run": plan.is_cut.set})

    def cut(self) -> None:
        self._wire.cutAll()


class OpenWireRelay:
    """Its steps are the commands that the client writes. It runs until the process ends."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self._broker_address = (parts.hostname, parts.port)
        self._server = socket.create_server(("127.0.0.1", 0))
        self.url = url.replace(f":{parts.port}", f":{self._server.getsockname()[1]}", 1)
        self._plan = Plan(None)
        self._clients: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def follow(self, plan: Plan) -> None:
        self._plan = plan

    def cut(self) -> None:
        for client in self._clients.copy():
            _shut_down(client, socket.SHUT_RDWR)

    def _accept(self) -> None:
        while True:
            client, _ = self._server.accept()
            self._clients.add(client)
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, socket.create_connection(self._broker_address) as broker:
            for end in (client, broker):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plan, is_muted = self._plan, threading.Event()
            answers = threading.Thread(target=_forward_answers, args=(broker, client, is_muted), daemon=True)
            answers.start()
            with suppress(OSError):
                _forward_commands(client, broker, plan, is_muted)
            _shut_down(broker, socket.SHUT_WR)  # the broker carries out the commands that it has, and then closes
            answers.join()
            self._clients.remove(client)
            if is_muted.is_set():
                plan.is_cut.set()


def _forward_commands(client: socket.socket, broker: socket.socket, plan: Plan, is_muted: threading.Event) -> None:
    """Return at the cut, or at the end of the connection."""
    for frame in _frames(client):
        kind = frame[_LENGTH_BYTES]
        if side := plan.side_of_cut(OPENWIRE_COMMANDS.get(kind, f"command{kind}")):
            is_muted.set()
            if side == "after":
                broker.sendall(frame)
            return
        broker.sendall(frame)


def _frames(client: socket.socket) -> Iterator[bytes]:
    """Yield OpenWire's frames. Each has its length, and then the type of its command."""
    with client.makefile("rb") as stream:
        while (length := stream.read(_LENGTH_BYTES)) and (command := stream.read(int.from_bytes(length))):
            yield length + command


def _forward_answers(broker: socket.socket, client: socket.socket, is_muted: threading.Event) -> None:
    with suppress(OSError):
        while data := broker.recv(65536):
            if not is_muted.is_set():
                client.sendall(data)
    _shut_down(client, socket.SHUT_RDWR)


def _shut_down(end: socket.socket, how: int) -> None:
    with suppress(OSError):
        end.shutdown(how)
