"""An event listener only observes: messages take the same route with and without one."""

import threading

import pytest

import jmsclient
from jmsclient.events import subscribe
from jmsclient.trigger.policies.duplicates import DuplicatePolicy
from tests.support.waiting import TIMEOUT


@pytest.mark.parametrize(("history", "expected"), [("memory:", ["claimed", "new", "completed"]), (None, ["new", "completed"])])
def test_new_message_bypasses_the_policies_although_events_have_a_listener(monkeypatch, tmp_path, history, expected):
    monkeypatch.setattr(DuplicatePolicy, "decide", None)
    url, handled, names = f"embedded:?store={tmp_path}/store.db", threading.Event(), []
    worker = jmsclient.Worker(url, history=history)

    @worker.trigger("orders")
    def book(order: str):
        handled.set()

    unsubscribe = subscribe(lambda event: names.append(event.name))
    try:
        with jmsclient.connect(url) as connection, worker:
            connection.send("orders", "order", properties={"uuid": "order-17"})
            assert handled.wait(TIMEOUT)
    finally:
        unsubscribe()
    assert [name for name in names if name in ("claimed", "new", "completed")] == expected
