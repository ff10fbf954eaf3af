"""A trigger stops while the dead letter of a message cannot be sent."""

import threading

from jmsclient import DestinationPausedError, Worker
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.recorded import named
from tests.support.waiting import TIMEOUT, wait_until


def test_timed_out_message_without_a_history_is_released_with_a_count(events):
    """Otherwise its redelivery would be New, and run beside the abandoned call."""
    gate = threading.Event()
    with ScriptedBackend() as backend:
        worker = Worker(backend.url)

        @worker.trigger("orders", timeout=0.01, error_destination="failed")
        def book(order: str):
            gate.wait(TIMEOUT)

        backend.refuse_sends(DestinationPausedError("production is paused"))
        backend.deliver("orders", "1")
        with worker:
            wait_until(lambda: named(events, "dead_letter_failed"))
            gate.set()
        assert [settlement.outcome.verb for settlement in backend.settlements] == [Verb.RETRY]
