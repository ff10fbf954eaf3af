"""The transport contract on the provider at JVM_URL."""

import os

from jmsclient import ConnectionLostError, Queue, Topic
from jmsclient.testing.conformance import ConformanceSuite, Harness
from jmsclient.transport.registry import find_backend, parse_url


class JvmHarness(Harness):
    wait_timeout = 30.0

    def connect(self, listener):
        endpoint = parse_url(os.environ["JVM_URL"])
        return find_backend(endpoint.scheme).connect(endpoint, listener, deadline=endpoint.clock.deadline(self.wait_timeout))

    def lose_link(self, transport):
        """Report a failure as the client does. The restart tests break real sockets."""
        transport.context.lose(ConnectionLostError("cut"))
        transport._thread.join(self.wait_timeout)

    def queue(self):
        return Queue(super().queue().name.replace(".", "_"))

    def topic(self):
        return Topic(super().topic().name.replace(".", "_"))


class TestJvm(ConformanceSuite):
    def make_harness(self):
        return JvmHarness()
