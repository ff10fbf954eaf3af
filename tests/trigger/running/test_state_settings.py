"""`enabled=False` starts a trigger disabled, and `suspend_after` suspends it after failures in a row."""

import threading
from uuid import uuid4

import pytest

from jmsclient import ConfigurationError, Delivery, Retry, Worker, connect
from jmsclient.supervisor.parent import Supervisor
from jmsclient.worker.health import Health
from jmsclient.worker.status import _trigger_status, apply_command
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-59")


def book(order: str) -> None:
    if order == "F":
        raise ConnectionRefusedError


@pytest.fixture
def worker_for():
    """Return a function that queues a message for each letter, of which "F" fails, and declares the trigger "t"."""
    url = f"embedded:{uuid4().hex}"

    def build(orders, handler=book, **settings):
        connection.create_session().create_producer("orders").send_many(list(orders))
        worker = Worker(url, history="memory:")
        worker.trigger("orders", name="t", **settings)(handler)
        return worker

    with connect(url) as connection:
        yield build


def wait_for(trigger, state, completed):
    wait_until(lambda: (trigger.state, trigger.counters["completed"]) == (state, completed))


@pytest.mark.parametrize("resume", [lambda trigger: trigger.resume(), lambda trigger: apply_command(trigger, "resume", "operator")])
def test_disabled_trigger_is_healthy_and_consumes_once_resumed(worker_for, resume):
    with worker_for("..", enabled=False) as worker:
        trigger = worker.triggers["t"]
        assert (_trigger_status(trigger)["state"], trigger.buffer["fetched"], Health(worker).readiness()) == (
            "disabled",
            0,
            "ready",
        )
        resume(trigger)
        wait_for(trigger, "enabled", 2)


def test_trigger_that_was_never_enabled_stops_cleanly(worker_for):
    worker = worker_for(".", enabled=False)
    worker.trigger("payments")(book)
    with worker:
        report = worker.stop()
    assert (report.clean, report.triggers[0].trigger) == (True, "t")


def test_children_of_a_supervisor_start_disabled(tmp_path):
    worker = Worker(f"embedded:?store={tmp_path}/shop.db", history=None)
    worker.trigger("orders", name="t", enabled=False)(book)
    with Supervisor(worker, None) as supervisor:
        assert supervisor.slots[0].assignment.triggers == {"t": "disabled"}


@pytest.mark.parametrize("settings", [{}, {"retry": Retry(3, first=0.001)}, {"transacted": True}, {"on_error": "acknowledge"}])
def test_failures_in_a_row_suspend_and_a_resume_starts_a_new_count(worker_for, settings):
    with worker_for("FF.FF.FFF" + "FFF" + "F.", suspend_after=3, **settings) as worker:
        for state, completed in (("suspended", 9), ("suspended", 12), ("enabled", 14)):
            wait_for(worker.triggers["t"], state, completed)
            worker.triggers["t"].resume()


def test_messages_without_a_key_count(worker_for):
    with worker_for("....", suspend_after=2, id_from="properties.misspelt") as worker:
        wait_for(worker.triggers["t"], "suspended", 2)


def test_scattered_failures_in_a_batch_do_not_suspend(worker_for):
    def book_all(deliveries: list[Delivery]) -> None:
        for delivery in deliveries[::2]:
            delivery.fail(ValueError())

    with worker_for("." * 12, book_all, batch=6, batch_wait=5, suspend_after=2) as worker:
        wait_for(worker.triggers["t"], "enabled", 12)


@pytest.mark.parametrize("slow", "F.")
@pytest.mark.parametrize("max_wait", [0, TIMEOUT])
def test_failures_between_successes_do_not_suspend_whichever_end_first(worker_for, monkeypatch, slow, max_wait):
    monkeypatch.setattr("jmsclient.trigger.pipeline.failure_limit.MAX_WAIT", max_wait)
    started, proceed = threading.Barrier(6), threading.Event()

    def book_slowly(order: str) -> None:
        started.wait(TIMEOUT)
        if order == slow:
            proceed.wait(TIMEOUT)
        book(order)

    with worker_for("F.F.F.", book_slowly, concurrency=6, suspend_after=2) as worker:
        wait_for(worker.triggers["t"], "enabled", 3)
        proceed.set()
        wait_for(worker.triggers["t"], "enabled", 6)


@pytest.mark.parametrize("settings", [{}, {"transacted": True, "prefetch": 1}])
def test_hanging_call_does_not_prevent_the_suspension(worker_for, monkeypatch, settings):
    monkeypatch.setattr("jmsclient.trigger.pipeline.failure_limit.MAX_WAIT", 0.05)
    proceed = threading.Event()

    def book_slowly(order: str) -> None:
        book(order)
        proceed.wait(TIMEOUT)

    with worker_for("F." + "F" * 30, book_slowly, concurrency=2, suspend_after=3, **settings) as worker:
        wait_until(lambda: worker.triggers["t"].state == "suspended")
        assert 3 <= worker.triggers["t"].counters["failed"] <= 5
        proceed.set()


def test_monitor_resumes_a_suspended_trigger_but_not_a_disabled_one(worker_for, monkeypatch, tmp_path):
    (tmp_path / "jmsclient.toml").write_text(
        "[triggers.t]\nsuspend_after = 1\nmonitor_interval = 0.01\n[triggers.payments]\nenabled = false\nsuspend_after = 1\n"
    )
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(tmp_path / "jmsclient.toml"))

    def monitor():
        return "payments" in worker.triggers

    worker = worker_for("F.", monitor=monitor)
    worker.trigger("payments", name="payments", monitor=monitor)(book)
    with worker:
        wait_for(worker.triggers["t"], "enabled", 2)
        assert worker.triggers["payments"].state == "disabled"


@pytest.mark.parametrize(("name", "value"), [("enabled", "false"), ("suspend_after", 0), ("suspend_after", True)])
def test_invalid_value_is_refused(worker_for, name, value):
    with pytest.raises(ConfigurationError, match=f"{name}="):
        worker_for(".", **{name: value}).start()
