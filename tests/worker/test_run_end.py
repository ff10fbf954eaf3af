"""Tests what a stop reports."""

import logging
from contextlib import contextmanager

from jmsclient import Worker
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.worker.connector import CLOSE_TIMEOUT
from jmsclient.worker.worker import config_of, current_run


def book(order: str): ...


def test_slow_lifespan_leaves_the_connection_its_time_to_close(monkeypatch):
    clock, seconds_left = ManualClock(), []

    @contextmanager
    def lifespan(worker):
        yield
        clock.advance(60)

    with ScriptedBackend() as backend:
        worker = Worker(backend.url, lifespan=lifespan)
        config_of(worker).clock = clock
        worker.trigger("orders")(book)
        with worker:
            transport = current_run(worker).transport
            close = transport.close
            monkeypatch.setattr(
                transport, "close", lambda deadline: (seconds_left.append(clock.remaining(deadline)), close(deadline))
            )
    assert seconds_left == [CLOSE_TIMEOUT]


def test_each_run_logs_its_end_once(caplog):
    caplog.set_level(logging.INFO, "jmsclient")
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, name="shop")
        worker.trigger("orders")(book)
        worker.stop()
        for _ in range(2):
            with worker:
                worker.stop()
    assert caplog.messages.count("worker 'shop' has stopped") == 2
