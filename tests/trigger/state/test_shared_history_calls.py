"""Lanes combine their history calls, and each gets only its own replies and refusals."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from jmsclient.errors import HistoryDataError, HistoryUnavailableError
from jmsclient.history.results import Sent
from jmsclient.testing import ManualClock
from jmsclient.trigger.state.shared_history_calls import SharedHistoryCalls
from tests.support.waiting import TIMEOUT, wait_until


class Store:
    """Replies to each batch with its name. The batch "slow" waits for the gate."""

    def __init__(self, seconds=0.0):
        self.calls, self.gate, self.clock, self.seconds = [], threading.Event(), ManualClock(), seconds
        self.shared = SharedHistoryCalls(self, self.clock)
        self.call("first")

    def begin(self, batches):
        self.calls.append(sorted(batches))
        self.clock.advance(self.seconds)
        if "slow" in batches:
            self.gate.wait(TIMEOUT)
        for name, error in (("refused", HistoryDataError), ("outage", HistoryUnavailableError)):
            if name in batches:
                raise error(name)
        return Sent(lambda: [[batch] for batch in batches])

    def call(self, *batches):
        try:
            return self.shared.begin(batches).replies()
        except HistoryUnavailableError as error:
            return type(error)


@pytest.mark.parametrize(
    ("other", "results"),
    [
        ("c", [[["a"], ["b"]], [["c"]]]),
        ("refused", [[["a"], ["b"]], HistoryDataError]),
        ("outage", [HistoryUnavailableError] * 2),
    ],
)
def test_calls_that_wait_are_sent_together(other, results):
    store = Store()
    with ThreadPoolExecutor(3) as lanes:
        slow = lanes.submit(store.call, "slow")
        wait_until(lambda: ["slow"] in store.calls)
        waiting = [lanes.submit(store.call, "a", "b"), lanes.submit(store.call, other)]
        wait_until(lambda: len(store.shared._requests) == 3)
        store.gate.set()
    assert (slow.result(), [call.result() for call in waiting]) == ([["slow"]], results)
    assert store.calls[2] == ["a", "b", other]
    assert store.call("last") == [["last"]]


def test_calls_to_a_distant_store_do_not_wait_for_each_other():
    store = Store(seconds=0.005)
    with ThreadPoolExecutor(1) as lanes:
        slow = lanes.submit(store.call, "slow")
        wait_until(lambda: ["slow"] in store.calls)
        assert (store.call("a"), slow.done()) == ([["a"]], False)
        store.gate.set()
