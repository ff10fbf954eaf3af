"""Tests SIGKILL and fork of an attached process and of the store's holder: no message is lost, and delivery counts are exact."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient.transport.contract import ACCEPT
from tests.support.embedded.attach import AttachedClient, fresh_name, open_store
from tests.support.embedded.client import Client
from tests.support.embedded.shutdown import close_broker
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.slow

PROLOGUE = """
import os, sys, threading, time
from jmsclient.destination import Queue
from jmsclient.transport.contract import *
from jmsclient.transport.registry import find_backend, parse_url
from jmsclient.message import MessageKind, PlainContent

class Sink:
    def __init__(self):
        self.received, self.full = [], threading.Event()
    def delivered(self, batch):
        self.received += batch
        if len(self.received) >= 4: self.full.set()
    def closed(self, error): pass
    def recall(self): pass
    def lost(self, error): pass

sink = Sink()
transport = find_backend("embedded").connect(parse_url(sys.argv[1]), sink, deadline=None)
session = transport.open_session(transacted=False, deadline=None)
receiver = session.open_receiver(ReceiverSpec(destination=Queue("q")), sink, None)

def hand_over(*arrivals):
    receiver.handing_over(arrivals)
    for arrival in arrivals: arrival.handed_over = True

def send(*bodies):
    messages = [PlainContent(kind=MessageKind.TEXT, body=body, message_id=body) for body in bodies]
    session.open_sender(Queue("q"), None).send(messages, room_deadline=None, confirm_timeout=None)

def report(text):
    os.write(1, f"{text}\\n".encode())

def kill_self():
    os.kill(os.getpid(), 9)
"""


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


@pytest.fixture
def holder(store: Path) -> Iterator[Client]:
    with open_store(store) as client:
        yield client


def start(store: Path, program: str, attach: bool) -> subprocess.Popen[str]:
    url = f"embedded:?store={store}{'&attach=yes' if attach else ''}"
    process = subprocess.Popen(
        [sys.executable, "-W", "error", "-c", PROLOGUE + program, url],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    _started.append(process)
    return process


_started: list[subprocess.Popen[str]] = []


@pytest.fixture(autouse=True)
def _kill_processes() -> Iterator[None]:
    """Kill every process that the test started, including its children."""
    yield
    for process in _started:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate(timeout=30)
    _started.clear()


def wait_for_line(process: subprocess.Popen[str], text: str) -> str:
    """Read the process's output and return the first line that begins with `text`."""
    assert process.stdout is not None
    for line in process.stdout:
        if line.startswith(text):
            return line.strip()
    raise AssertionError(f"it ended without saying {text!r}: {process.stderr and process.stderr.read()}")


def finish(process: subprocess.Popen[str]) -> int:
    process.communicate(timeout=30)
    return process.returncode


TAKE_FOUR = """
receiver.request(4)
sink.full.wait(60)
hand_over(sink.received[0])
receiver.settle([sink.received[1]], ACCEPT)
session.flush(None)
"""


@pytest.mark.rule("IF-10", "IF-11")
def test_killed_attached_process_has_its_messages_requeued(holder: Client, store: Path) -> None:
    """Handed-over messages are counted, accepted messages are removed, and the other messages are unchanged."""
    holder.send("seen", "accepted", "windowed", "windowed too", "waiting")
    process = start(store, TAKE_FOUR + "kill_self()", attach=True)
    assert finish(process) == -signal.SIGKILL
    wait_until(lambda: holder.states() == [("visible", 1), ("visible", 0), ("visible", 0), ("visible", 0)])
    arrivals = holder.take(4)[1]
    assert [arrival.content.body() for arrival in arrivals] == ["seen", "windowed", "windowed too", "waiting"]


@pytest.mark.rule("IF-11")
def test_hand_over_just_before_kill_is_counted(holder: Client, store: Path) -> None:
    """A hand-over counts as soon as the call returns, even if the process is killed immediately afterwards."""
    holder.send("a", "b", "c", "d")
    for deliveries in range(1, 4):
        process = start(
            store, "receiver.request(4)\nsink.full.wait(60)\nreceiver.handing_over(sink.received[:1])\nkill_self()", attach=True
        )
        assert finish(process) == -signal.SIGKILL
        wait_until(lambda: holder.states() == [("visible", deliveries)] + [("visible", 0)] * 3)  # noqa: B023


@pytest.mark.rule("IF-11")
def test_hand_overs_to_an_attached_client_are_still_counted_after_the_store_holder_is_killed(store: Path) -> None:
    process = start(store, "send('seen', 'unseen', 'accepted', 'lost accept')\nreport('holding')\nsys.stdin.read()", attach=False)
    wait_for_line(process, "holding")
    attached = AttachedClient(store)
    receiver, arrivals = attached.take(4)
    receiver.handing_over([arrivals[0], arrivals[2]])
    receiver.settle(arrivals[2:3], ACCEPT)
    attached.session.flush(None)
    process.kill()
    assert finish(process) == -signal.SIGKILL
    assert attached.listener.connection_lost.wait(TIMEOUT)
    again = Client(f"embedded:{fresh_name()}?store={store}")
    assert again.states() == [("visible", 1), ("visible", 0), ("visible", 0)]
    close_broker(again.broker)
    assert len(attached.listener.errors) == 1


def test_next_holder_replaces_socket_of_killed_holder(store: Path) -> None:
    path = store.with_name("shop.db.sock")
    process = start(store, "send('a')\nreport('holding')\nkill_self()", attach=False)
    wait_for_line(process, "holding")
    assert finish(process) == -signal.SIGKILL
    assert path.exists()
    process = start(store, "report('holding')\nsys.stdin.read()\ntransport.close(None)", attach=True)
    wait_for_line(process, "holding")
    assert AttachedClient(store).take(1)[1][0].content.body() == "a"
    assert finish(process) == 0
    assert not path.exists()


def test_holder_exit_requeues_messages_and_removes_auxiliary_files(store: Path) -> None:
    process = start(store, "send('a', 'b')\nreport('holding')\nsys.stdin.read()", attach=False)
    wait_for_line(process, "holding")
    attached = AttachedClient(store)
    receiver, arrivals = attached.take(2)
    receiver.handing_over(arrivals[:1])
    assert finish(process) == 0
    assert attached.listener.connection_lost.wait(TIMEOUT)
    assert sorted(path.name for path in store.parent.iterdir()) == ["shop.db"]
    again = Client(f"embedded:{fresh_name()}?store={store}")
    assert again.states() == [("visible", 1), ("visible", 0)]
    close_broker(again.broker)


def test_processes_started_together_share_the_store(store: Path) -> None:
    """The first process holds the store and the others attach. After all have exited, the store has every message."""
    program = (
        "for number in range(20): send(f'{os.getpid()}-{number}')\nreport('sent')\nsys.stdin.readline()\ntransport.close(None)"
    )
    processes = [start(store, program, attach=True) for _ in range(3)]
    for process in processes:
        wait_for_line(process, "sent")
    assert [finish(process) for process in processes] == [0, 0, 0]
    again = Client(f"embedded:{fresh_name()}?store={store}")
    assert again.states() == [("visible", 0)] * 60
    close_broker(again.broker)


# -- forks -----------------------------------------------------------------------------------------------------------------

FORK = """
import warnings; warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # about a fork beside threads
child = os.fork()
if child == 0:
    time.sleep(60)
    os._exit(0)
"""


@pytest.mark.rule("IF-40")
def test_forked_child_does_not_keep_killed_parents_messages(holder: Client, store: Path) -> None:
    """The child inherits a copy of the socket, which would hide the parent's death from the holder if it stayed open."""
    holder.send("a", "b", "c", "d")
    program = (
        f"receiver.request(4)\nsink.full.wait(60)\nhand_over(sink.received[0])\n{FORK}\nreport(f'parent of {{child}}')\nkill_self()"
    )
    process = start(store, program, attach=True)
    child = int(wait_for_line(process, "parent of").split()[-1])
    try:
        assert process.wait(30) == -signal.SIGKILL
        wait_until(lambda: holder.states() == [("visible", 1)] + [("visible", 0)] * 3)
    finally:
        os.kill(child, signal.SIGKILL)
    process.communicate(timeout=30)


@pytest.mark.rule("IF-40")
def test_forked_child_of_holder_leaves_socket_intact(store: Path) -> None:
    program = """
send('a')
import warnings; warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # about a fork beside threads
child = os.fork()
if child == 0:
    raise SystemExit(0)  # with all that happens at exit
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
report('holding')
sys.stdin.read()
"""
    process = start(store, program, attach=False)
    wait_for_line(process, "holding")
    assert store.with_name("shop.db.sock").exists()
    attached = AttachedClient(store)
    assert attached.take(1)[1][0].content.body() == "a"
    assert finish(process) == 0
    assert attached.listener.connection_lost.wait(TIMEOUT)


@pytest.mark.rule("IF-40")
def test_attached_connection_is_unusable_in_forked_child(holder: Client, store: Path) -> None:
    holder.send("a", "b", "c", "d")
    program = """
receiver.request(4)
sink.full.wait(60)
import warnings; warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # about a fork beside threads
child = os.fork()
if child == 0:
    code = 1
    try:
        receiver.settle(sink.received[:1], ACCEPT)
        receiver.close(None)
        session.close(None)
        try:
            transport.open_session(transacted=False, deadline=None)
        except Exception as error:
            code = 0 if 'fork' in str(error) else 2
        transport.close(None)
    finally:
        os._exit(code)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
receiver.settle(sink.received[1:], ACCEPT)
session.flush(None)
transport.close(None)
"""
    process = start(store, program, attach=True)
    out, err = process.communicate(timeout=30)
    assert process.returncode == 0, out + err
    assert holder.states() == [("visible", 0)]
