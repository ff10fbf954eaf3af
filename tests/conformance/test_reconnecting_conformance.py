"""Runs the transport conformance suite on `ReconnectingTransport`.

The connection loss checks expect the transport to fail, so the harness makes the backend refuse the reconnect.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import ConnectionLostError
from jmsclient.testing.conformance import ConformanceSuite, Harness
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES, ScriptedBackend
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Transport, TransportListener
from jmsclient.transport.reconnect.transport import ReconnectingTransport, open_transport
from jmsclient.transport.registry import parse_failover_urls
from tests.support.conformance import MalformedContent, send_content


class ReconnectingHarness(Harness):
    def __init__(self, capabilities: Capabilities) -> None:
        self.backend = ScriptedBackend(capabilities)
        self.backend.__enter__()

    def connect(self, listener: TransportListener) -> Transport:
        url = f"failover:({self.backend.url})?max_reconnect_attempts=1&initial_reconnect_delay=0"
        return open_transport(parse_failover_urls(url), listener, deadline=None, timeout=5.0)

    def connect_unreachable(self, listener):
        self.backend.refuse_connect(ConnectionLostError("nobody listens"))
        return self.connect(listener)

    def send_malformed(self, queue):
        send_content(self, queue, MalformedContent())

    def lose_link(self, transport: Transport) -> None:
        assert isinstance(transport, ReconnectingTransport)
        self.backend.refuse_connect(ConnectionLostError("nobody listens"))
        self.backend.lose_link()
        transport.wait(lambda: transport.final_error is not None, transport.clock.deadline(5.0))
        self.backend.refuse_connect(None)

    def error_destination(self, queue: Destination) -> Destination | None:
        return parse_destination(self.backend.error_destination)

    def close(self) -> None:
        assert not self.backend.violations
        self.backend.__exit__(None, None, None)


class TestReconnecting(ConformanceSuite):
    def make_harness(self) -> Harness:
        return ReconnectingHarness(DEFAULT_CAPABILITIES)


@pytest.mark.slow
@pytest.mark.full
class TestReconnectingWithReleaseAtSessionEnd(ConformanceSuite):
    def make_harness(self) -> Harness:
        return ReconnectingHarness(replace(DEFAULT_CAPABILITIES, delayed_release=True, close_returns_unsettled="at_session_end"))
