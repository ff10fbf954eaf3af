"""`Worker.run` stops gracefully at a signal, and the ways to run a worker that cannot do so get a warning."""

import asyncio
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from uuid import uuid4

import pytest

from jmsclient import Worker, connect
from jmsclient.worker import signal_handlers
from jmsclient.worker.shutdown import Signals
from jmsclient.worker.signal_handlers import INTERRUPTED, RaisingSignalHandlers
from tests.support.fork_server import run_python
from tests.support.waiting import TIMEOUT, wait_until

STOPS = [(signal.SIGTERM, SystemExit), (signal.SIGINT, KeyboardInterrupt)]


@pytest.fixture(autouse=True)
def _default_handlers():
    previous = signal.signal(signal.SIGINT, signal.default_int_handler), signal.signal(signal.SIGTERM, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGINT, previous[0])
    signal.signal(signal.SIGTERM, previous[1])


@pytest.fixture
def signalled(monkeypatch):
    """Return a function that builds a worker which gets a signal while a handler runs, and the list of finished calls."""

    def build(number, **settings):
        url, began, finished = f"embedded:{uuid4().hex}", threading.Event(), []
        worker = Worker(url, history="memory:", **settings)
        stopping = threading.Event()
        stop = worker.stop

        @worker.trigger("orders")
        def book(order: str) -> None:
            began.set()
            finished.append(stopping.wait(TIMEOUT))

        def wait():
            with connect(url) as connection:
                connection.send("orders", "tea")
            assert began.wait(TIMEOUT)
            signal.raise_signal(number)

        monkeypatch.setattr(worker, "wait", wait)
        monkeypatch.setattr(worker, "stop", lambda grace: stopping.set() or stop(grace))
        return worker, finished

    return build


@pytest.mark.parametrize(("number", "error"), STOPS)
def test_signal_lets_the_handler_finish_and_then_ends_the_program(signalled, number, error):
    worker, finished = signalled(number)
    with pytest.raises(error) as caught:
        worker.run()
    assert (finished, getattr(caught.value, "code", 0)) == ([True], 0)
    assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == (signal.SIG_DFL, signal.default_int_handler)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_handler_of_the_program_is_kept(signalled, number):
    (worker, finished), received = signalled(number), []
    signal.signal(number, lambda number, _: received.append(number))
    assert (worker.run().clean, finished, received) == (True, [True], [number])


@pytest.mark.parametrize(("number", "error"), STOPS)
def test_run_in_a_coroutine_warns_and_stops_at_one_signal(signalled, number, error):
    worker, finished = signalled(number)

    async def main():
        if number == signal.SIGTERM and sys.platform != "win32":
            asyncio.get_running_loop().add_signal_handler(number, worker.request_stop)
        with pytest.warns(RuntimeWarning, match="async with worker"), pytest.raises(error):
            worker.run()

    asyncio.run(main())
    assert finished == [True]


@pytest.mark.parametrize("echo", [signal.SIGTERM, signal.SIGINT])
def test_signals_that_arrive_together_are_one_request(monkeypatch, echo):
    monkeypatch.setattr(signal_handlers, "SIGNAL_ECHO", TIMEOUT)
    with Signals(lambda _: None) as signals:
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(echo)
    assert signals.requests == 1
    with RaisingSignalHandlers(blocks_loop=False):
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
        signal.raise_signal(echo)
        monkeypatch.setattr(signal_handlers, "SIGNAL_ECHO", 0)
        with pytest.raises(SystemExit, match=str(INTERRUPTED)):
            signal.raise_signal(signal.SIGTERM)


@pytest.mark.parametrize("echo", [signal.SIGTERM, signal.SIGINT])
def test_echo_of_a_ctrl_c_does_not_interrupt_the_end_of_a_with_block(monkeypatch, echo):
    monkeypatch.setattr(signal_handlers, "SIGNAL_ECHO", TIMEOUT)
    worker, reports = Worker(f"embedded:{uuid4().hex}", history="memory:"), []
    worker.trigger("orders")(lambda: None)
    stop = worker.stop

    def stop_after_echo():
        assert signal.getsignal(echo) != signal.SIG_DFL  # which would end the test run
        signal.raise_signal(echo)
        reports.append(stop())

    monkeypatch.setattr(worker, "stop", stop_after_echo)
    with pytest.raises(KeyboardInterrupt), worker:
        signal.raise_signal(signal.SIGINT)
    assert [report.clean for report in reports] == [True]
    assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == (signal.SIG_DFL, signal.default_int_handler)


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize("echo", [signal.SIGTERM, signal.SIGINT])
def test_echo_of_a_signal_at_which_the_program_exits_does_not_interrupt_the_stop(signalled, monkeypatch, echo, in_block):
    monkeypatch.setattr(signal_handlers, "SIGNAL_ECHO", TIMEOUT)
    worker, finished = signalled(signal.SIGTERM)
    stop = worker.stop
    monkeypatch.setattr(worker, "stop", lambda grace=None: signal.raise_signal(echo) or stop(grace))
    signal.signal(signal.SIGTERM, handler := lambda *_: sys.exit(7))
    with pytest.raises(SystemExit, match="7"), worker if in_block else nullcontext():
        (worker.wait if in_block else worker.run)()
    assert (finished, signal.getsignal(signal.SIGTERM)) == ([True], handler)


def test_program_exits_when_an_echo_interrupts_its_handler_and_again_at_a_later_signal(monkeypatch):
    echoes = [signal.SIGTERM]

    def leave(*_):
        if echoes:
            signal.raise_signal(echoes.pop())
        sys.exit(7)

    signal.signal(signal.SIGTERM, leave)
    with RaisingSignalHandlers(blocks_loop=False):
        for seconds in (TIMEOUT, 0):
            monkeypatch.setattr(signal_handlers, "SIGNAL_ECHO", seconds)
            with pytest.raises(SystemExit, match="7"):
                signal.raise_signal(signal.SIGTERM)


def test_run_works_outside_the_main_thread():
    worker = Worker(f"embedded:{uuid4().hex}", history="memory:")
    worker.trigger("orders")(lambda: None)
    (thread := threading.Thread(target=worker.run)).start()
    wait_until(lambda: worker.triggers)
    assert worker.stop().clean
    thread.join()


@pytest.mark.parametrize(("end", "warns"), [("", True), ("del worker", True), ("worker.stop()", False)])
def test_script_that_ends_with_a_started_worker_gets_a_warning(tmp_path, end, warns):
    script = f"import jmsclient\nworker = jmsclient.Worker('embedded:')\nworker.trigger('q')(lambda: None)\nworker.start()\n{end}"
    assert ("worker.run()" in run_python("-c", script, folder=tmp_path).stderr) is warns


@pytest.mark.parametrize("moments", [["wait"], ["start"], ["wait", "stop"]])
def test_stop_in_a_signal_handler_ends_run(monkeypatch, moments):
    def signal_at(moment):
        if moment in moments:
            signal.raise_signal(signal.SIGTERM)

    @contextmanager
    def lifespan():
        signal_at("start")
        yield
        signal_at("stop")

    worker = Worker(f"embedded:{uuid4().hex}", lifespan=lifespan)
    worker.trigger("orders")(lambda: None)
    wait = worker.wait
    monkeypatch.setattr(worker, "wait", lambda: signal_at("wait") or wait(TIMEOUT) or pytest.fail("run() was not woken"))
    signal.signal(signal.SIGTERM, lambda *_: worker.stop())
    report = worker.run()
    assert (report.clean, len(report.triggers), worker.running) == (True, moments.count("wait"), False)


@pytest.mark.parametrize(("handler", "code"), [(signal.SIG_DFL, 1), (lambda *_: sys.exit(0), 0)], ids=["default", "own"])
def test_unfinished_handler_is_reported_after_sigterm(signalled, monkeypatch, caplog, handler, code):
    worker, finished = signalled(signal.SIGTERM)
    release_handler = worker.stop
    monkeypatch.setattr(worker, "stop", lambda _: Worker.stop(worker, 0))
    signal.signal(signal.SIGTERM, handler)
    with pytest.raises(SystemExit) as caught:
        worker.run()
    release_handler(0)
    wait_until(lambda: finished)
    assert caught.value.code == code
    assert [record.levelname for record in caplog.records if "1 unfinished" in record.message] == ["WARNING"]


def test_sigterm_names_the_threads_that_keep_the_process_alive(signalled, caplog):
    (worker, _), done = signalled(signal.SIGTERM), threading.Event()
    with ThreadPoolExecutor(1, "idle-pool") as idle, ThreadPoolExecutor(1, "busy-pool") as busy:
        idle.submit(int).result()
        busy.submit(done.wait, TIMEOUT)
        for name in ("rates", "daemonic"):
            threading.Thread(target=done.wait, args=[TIMEOUT], name=name, daemon=name == "daemonic").start()
        with pytest.raises(SystemExit):
            worker.run()
        done.set()
    assert [name for name in ("idle-pool", "busy-pool", "rates", "daemonic") if name in caplog.text] == ["busy-pool", "rates"]


def like_ddtrace(old_signal):
    """Return a handler that resembles ddtrace's. `tests/scenarios/tracers` tests the real one."""

    def wrap_signals(*_):
        raise AssertionError(f"this would shut the tracer down, and then call {old_signal}")

    wrap_signals.__module__ = "ddtrace.internal.utils.signals"
    return wrap_signals


class OpaqueHandler:
    """A handler of another version of ddtrace, which has no closure."""

    __module__ = "ddtrace.signals"

    def __call__(self, *_):
        raise AssertionError("this would end the process")


@pytest.mark.parametrize("handler", [like_ddtrace(None), like_ddtrace(like_ddtrace(signal.SIG_DFL)), OpaqueHandler()])
def test_handler_of_ddtrace_is_replaced_during_the_run(signalled, handler):
    worker, finished = signalled(signal.SIGTERM)
    signal.signal(signal.SIGTERM, handler)
    with pytest.raises(SystemExit, match="0"):
        worker.run()
    assert (finished, signal.getsignal(signal.SIGTERM)) == ([True], handler)


def test_handler_that_ddtrace_has_wrapped_still_runs(signalled):
    (worker, finished), received = signalled(signal.SIGTERM), []
    signal.signal(signal.SIGTERM, like_ddtrace(like_ddtrace(lambda number, _: received.append(number))))
    assert (worker.run().clean, finished, received) == (True, [True], [signal.SIGTERM])


def test_own_handler_that_ddtrace_wraps_in_a_lifespan_still_runs(signalled):
    @contextmanager
    def lifespan():
        signal.signal(signal.SIGTERM, like_ddtrace(lambda *_: sys.exit(3)))
        yield

    worker, finished = signalled(signal.SIGTERM, lifespan=lifespan)
    with pytest.raises(SystemExit, match="3"):
        worker.run()
    assert finished == [True]


@pytest.mark.parametrize("wrap", [like_ddtrace, lambda _: OpaqueHandler()], ids=["closure", "opaque"])
def test_handler_of_ddtrace_that_a_lifespan_installs_is_replaced(signalled, wrap):
    @contextmanager
    def lifespan():
        signal.signal(signal.SIGTERM, wrap(signal.getsignal(signal.SIGTERM)))
        yield

    worker, finished = signalled(signal.SIGTERM, lifespan=lifespan)
    with pytest.raises(SystemExit, match="0"):
        worker.run()
    assert finished == [True]
