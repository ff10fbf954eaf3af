"""A fake broker that only sends. It repeats one pre-encoded message as fast as link credit allows.

It removes the broker's cost from a client benchmark. Run it as `firehose.py BYTES`, where BYTES is the body size. It listens on a
free port, prints the port, and serves one connection at a time. It exits when stdin closes, which happens when its parent exits.
"""

from __future__ import annotations

import os
import select
import socket
import struct
import sys
import threading
from dataclasses import dataclass, field
from typing import Any

from jmsclient.message import MessageKind, PlainContent
from jmsclient_amqp.codec.encoding import encode
from jmsclient_amqp.primitives import NULL, binary, described, encode_list, encode_map, read, symbol, symbols, text, uint
from jmsclient_amqp.products.addresses import AddressFormat

OPEN, BEGIN, ATTACH, FLOW, _, _, DETACH, END, CLOSE = range(0x10, 0x19)
SASL = b"AMQP\x03\x01\x00\x00"
AMQP = b"AMQP\x00\x01\x00\x00"
ID_DIGITS = 10
WINDOW = uint((1 << 31) - 1)
BLOCK_BYTES = 400_000


def message(size: int) -> tuple[bytes, int]:
    """Return a message encoded as jmsclient would send it, and the offset of the digits in its id."""
    content = PlainContent(
        kind=MessageKind.BYTES,
        body=b"x" * size,
        message_id="ID:firehose-" + "0" * ID_DIGITS,
        destination="queue:///firehose",
        persistent=False,
        timestamp=1_700_000_000.0,
        properties={"kind": "order", "n": 7},
    )
    raw = encode(content, "firehose", AddressFormat())
    return raw, raw.index(b"0" * ID_DIGITS)


@dataclass
class Link:
    """A link to a receiving client, with a block of pre-encoded frames and the offsets of the counters in each frame."""

    channel: int
    handle: int
    size: int
    settled: bool
    credit: int = 0
    sent: int = 0
    block: bytearray = field(default_factory=bytearray)
    length: int = 0
    offsets: tuple[int, int, int] = (0, 0, 0)
    count: int = 0

    def build_block(self, raw: bytes, digits: int) -> None:
        settled = b"\x41" if self.settled else b"\x42"
        fields = encode_list([uint(self.handle), b"\x70\0\0\0\0", binary(b"\0\0\0\0"), b"\x43", settled])
        start = described(0x14, fields)
        encoded = frame(0, self.channel, start + raw)
        identity = len(encoded) - len(raw) - len(fields) + fields.index(b"\x70") + 1
        self.length, self.offsets = len(encoded), (identity, identity + 6, len(encoded) - len(raw) + digits)
        self.count = max(16, min(256, BLOCK_BYTES // len(encoded)))
        self.block = bytearray(encoded * self.count)

    def fill(self) -> memoryview:
        """Return the next frames, up to the available credit."""
        count = min(self.count, self.credit)
        identity, tag, digits = self.offsets
        pack, block, start = struct.Struct(">I").pack_into, self.block, 0
        for number in range(self.sent, self.sent + count):
            pack(block, start + identity, number)
            pack(block, start + tag, number)
            block[start + digits : start + digits + ID_DIGITS] = b"%010d" % number
            start += self.length
        self.sent += count
        self.credit -= count
        return memoryview(block)[:start]


def frame(kind: int, channel: int, body: bytes) -> bytes:
    return struct.pack(">IBBH", len(body) + 8, 2, kind, channel) + body


class FirehoseConnection:
    """Serves one client connection."""

    def __init__(self, connection: socket.socket, size: int) -> None:
        self._connection = connection
        self._raw, self._digits = message(size)
        self._data = bytearray()
        self._links: dict[tuple[int, int], Link] = {}
        self._closed = False

    def run(self) -> None:
        self._handshake()
        while not self._closed:
            while self._handle_next_frame():
                pass
            links_with_credit = [link for link in self._links.values() if link.credit > 0]
            ready, _, _ = select.select([self._connection], [], [], 0 if links_with_credit else None)
            if ready:
                received = self._connection.recv(1 << 18)
                if not received:
                    return
                self._data += received
            else:
                for link in links_with_credit:
                    self._connection.sendall(link.fill())

    def _handshake(self) -> None:
        if self._take(8) == SASL:
            self._connection.sendall(SASL + frame(1, 0, described(0x40, encode_list([symbols(["ANONYMOUS"])]))))
            self._take(struct.unpack(">I", self._take(4))[0] - 4)
            self._connection.sendall(frame(1, 0, described(0x44, encode_list([b"\x50\x00"]))))
            self._take(8)
        self._connection.sendall(AMQP)

    def _take(self, count: int) -> bytes:
        while len(self._data) < count:
            received = self._connection.recv(1 << 18)
            if not received:
                raise EOFError
            self._data += received
        taken = bytes(self._data[:count])
        del self._data[:count]
        return taken

    def _handle_next_frame(self) -> bool:
        data = self._data
        size = int.from_bytes(data[:4], "big") if len(data) >= 4 else 0
        if self._closed or size == 0 or len(data) < size:
            return False
        channel, body = int.from_bytes(data[6:8], "big"), bytes(data[8:size])
        del data[:size]
        if body:
            value = read(body)[0]
            fields = [*value.value, *[None] * 14]
            self._respond(channel, int(value.descriptor), fields)
        return True

    def _send(self, channel: int, code: int, *fields: bytes) -> None:
        self._connection.sendall(frame(0, channel, described(code, encode_list(list(fields)))))

    def _respond(self, channel: int, code: int, fields: list[Any]) -> None:
        if code == OPEN:
            product = encode_map([symbol("product"), text("apache-activemq-artemis"), symbol("version"), text("0")])
            self._send(0, OPEN, text("firehose"), NULL, uint(65536), b"\x60\x00\xff", NULL, NULL, NULL, NULL, NULL, product)
        elif code == BEGIN:
            self._send(channel, BEGIN, b"\x60" + channel.to_bytes(2, "big"), uint(0), WINDOW, WINDOW, uint(255))
        elif code == ATTACH:
            link = Link(channel, fields[1], 0, fields[3] == 1)
            link.build_block(self._raw, self._digits)
            self._links[channel, fields[1]] = link
            source, target = described(0x28, encode_list([text("firehose")])), described(0x29, encode_list([text("client")]))
            mode = bytes((0x50, fields[3] or 0))
            self._send(
                channel, ATTACH, text(fields[0]), uint(fields[1]), b"\x42", mode, b"\x50\x00", source, target, NULL, NULL, b"\x43"
            )
        elif code == FLOW and fields[4] is not None:
            link = self._links[channel, fields[4]]
            link.credit = (fields[5] or 0) + fields[6] - link.sent
            if fields[8]:
                link.sent += link.credit
                link.credit = 0
                flow_fields = [
                    uint(0),
                    WINDOW,
                    uint(link.sent),
                    WINDOW,
                    uint(link.handle),
                    uint(link.sent),
                    uint(0),
                    uint(0),
                    b"\x41",
                ]
                self._send(channel, FLOW, *flow_fields)
        elif code == DETACH:
            self._links.pop((channel, fields[0]), None)
            self._send(channel, DETACH, uint(fields[0]), b"\x41")
        elif code == END:
            self._links = {key: link for key, link in self._links.items() if link.channel != channel}
            self._send(channel, END)
        elif code == CLOSE:
            self._closed = True
            self._send(0, CLOSE)


def serve(size: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        print(server.getsockname()[1], flush=True)
        while True:
            connection, _ = server.accept()
            with connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                try:
                    FirehoseConnection(connection, size).run()
                except (OSError, EOFError):
                    pass  # the client disconnected without closing


def end_with_stdin() -> None:
    sys.stdin.read()
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=end_with_stdin, daemon=True).start()
    serve(int(sys.argv[1]))
