"""Runs the conformance suite on a real Redis."""

import socket
from typing import Any

import pytest
from redis import Redis
from streams_backend.transport import StreamsBackend

from jmsclient import Destination, MessageKind
from jmsclient.message import PlainContent
from jmsclient.message.envelope import encode
from jmsclient.testing.conformance import ConformanceSuite, Harness
from jmsclient.transport.contract import Backend, Transport, TransportListener
from jmsclient.transport.registry import parse_url

BACKEND: Backend = StreamsBackend()


class StreamsHarness(Harness):
    def __init__(self, port: int) -> None:
        self.port = port
        self.redis: Any = Redis("127.0.0.1", port)

    def connect(self, listener: TransportListener) -> Transport:
        endpoint = parse_url(f"redis-streams://127.0.0.1:{self.port}")
        return BACKEND.connect(endpoint, listener, deadline=None)

    def lose_link(self, transport: Any) -> None:
        for client in self.redis.client_list():
            if client["name"] == transport.connection.name:
                self.redis.client_kill_filter(client["id"])

    def connect_unreachable(self, listener: TransportListener) -> Transport:
        with socket.socket() as reserved:  # bound, but not listening
            reserved.bind(("127.0.0.1", 0))
            return StreamsHarness(reserved.getsockname()[1]).connect(listener)

    def send_malformed(self, queue: Destination) -> None:
        text = PlainContent(kind=MessageKind.TEXT, body="x", message_id="ID:1")
        self.redis.xadd(queue.address, {"envelope": encode(text) + b"\xff"})

    def close(self) -> None:
        self.redis.close()


class TestStreams(ConformanceSuite):
    @pytest.fixture(autouse=True)
    def _server(self, port: int) -> None:
        self.port = port

    def make_harness(self) -> Harness:
        return StreamsHarness(self.port)
