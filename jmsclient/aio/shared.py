"""The synchronous session as many tasks share it: each call cut into what the loop does at once, and what waits.

Owns only the cut; what is acknowledged and how a message is made is decided in `jmsclient.jms`. Neither half enters the session's
guard, so that a send that waits for room holds up no receive and no acknowledge. Rules IF-41, IF-43; decision 58.
"""

from __future__ import annotations

from jmsclient.aio.polled import PolledConsumer, TracedPolledConsumer
from jmsclient.concurrency.waits import WaitSteps, later, waits
from jmsclient.instrumentation import instruments
from jmsclient.jms.receiving.acknowledgement import BY_APPLICATION
from jmsclient.jms.session import Session
from jmsclient.transport.contract import ACCEPT, Arrival


class SharedSession(Session):
    """A session whose acknowledge is `accept` on the loop, so that it covers nothing that is handed over later, then `confirm`."""

    consumer_type = PolledConsumer
    traced_consumer_type = TracedPolledConsumer

    def accept(self, arrival: Arrival | None) -> bool:
        """Settle what the acknowledge of this message covers, or (None) that of the session; whether it covers anything."""
        if self.acknowledge_mode not in BY_APPLICATION:
            self.check_alive()
            return False
        if arrival is None or (covered := self._covered_by(arrival)) == "session":
            self.check_open()
            self._settle_all(ACCEPT)
            return True
        if covered == "message":
            if instruments.tracer is not None:
                self._trace([arrival], ACCEPT)
            arrival.receiver.settle((arrival,), ACCEPT)
        return covered == "message"

    @waits
    def confirm(self) -> WaitSteps[None]:
        """Wait until the provider has what was accepted."""
        yield from self._detach_lingering()
        yield from later(self.transport_session.flush, self.request_deadline())

    def commit_in_steps(self) -> WaitSteps[None]:
        """What `commit` does, for a loop."""
        self._check_commit()
        self.check_open()
        yield from later(self._commit)
        yield from self._detach_lingering()

    def rollback_in_steps(self) -> WaitSteps[None]:
        """What `rollback` does, for a loop."""
        if self._needs_rollback():
            self.check_open()
            yield from later(self._rollback)
