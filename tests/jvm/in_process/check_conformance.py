"""The transport contract on the provider at JVM_URL."""

import os
from uuid import uuid4

import pytest

from jmsclient import ConnectionLostError, Queue, Topic
from jmsclient.testing.conformance import ConformanceSuite, Harness
from jmsclient.transport.registry import find_backend, parse_url
from tests.support.conformance import connect_to_closed_port, needs_client_id


class JvmHarness(Harness):
    wait_timeout = 30.0

    def connect(self, listener):
        endpoint = parse_url(os.environ["JVM_URL"], client_id=uuid4().hex if self.has_client_id else None)
        return find_backend(endpoint.scheme).connect(endpoint, listener, deadline=endpoint.clock.deadline(self.wait_timeout))

    def connect_unreachable(self, listener):
        return connect_to_closed_port(os.environ["JVM_URL"], listener)

    def lose_link(self, transport):
        """Report a failure as the client does. The restart tests break real sockets."""
        transport.context.lose(ConnectionLostError("cut"))
        transport._thread.join(self.wait_timeout)

    def queue(self):
        return Queue(super().queue().name.replace(".", "_"))

    def topic(self):
        return Topic(super().topic().name.replace(".", "_"))


@pytest.fixture(autouse=True)
def client_ids(check, monkeypatch):
    monkeypatch.setattr(JvmHarness, "has_client_id", needs_client_id(check))


class TestJvm(ConformanceSuite):
    def make_harness(self):
        return JvmHarness()
