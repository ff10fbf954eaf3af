"""Kills, restarts and stalls of programs that use IBM's own read ahead, on the IBM MQ double."""

import json
import signal
import subprocess
import sys

import pytest

from jmsclient.history import open_history
from jmsclient.message.envelope import decode
from tests.jvm.ibm_mq import killed_reader
from tests.jvm.ibm_mq.feed import PRICES, WINDOW, Reader, put_prices, source
from tests.jvm.ibm_mq.scenes import play_through_client_buffer
from tests.support.waiting import TIMEOUT, wait_until


@pytest.mark.usefixtures("manager")
@pytest.mark.parametrize("occasion", ["across_restarts", "when_the_pace_changes"])
def test_clients_buffer_keeps_the_order(tmp_path, occasion):
    play_through_client_buffer(f"read_ahead_keeps_the_order_{occasion}", tmp_path)


def run_until_killed(*arguments):
    """Return the prices that a killed reader has seen, and those that it has left on the queue. It may lose both buffers."""
    command = [sys.executable, "-m", killed_reader.__name__, *arguments]
    process = subprocess.run(command, capture_output=True, text=True, timeout=4 * TIMEOUT, check=False)
    assert process.returncode == -signal.SIGKILL, process.stderr
    state = json.loads(process.stdout)
    seen, left = state["seen"], state["left"]
    assert (seen, left) == (PRICES[: int(killed_reader.LAST_SEEN) + 1], PRICES[-len(left) :])
    assert WINDOW < state["in_client"] < len(PRICES) - len(seen) - len(left) <= state["in_client"] + WINDOW + 1
    return seen, left


def test_kill_of_a_consumer_loses_only_the_two_buffers(session):
    _, left = run_until_killed("consumer")
    put_prices(left)
    consumer = session.create_consumer(source())
    assert [consumer.receive(TIMEOUT).text for _ in left] == left


@pytest.mark.usefixtures("manager")
def test_resend_after_a_kill_of_a_trigger_runs_the_lost_messages_and_repeats_none(tmp_path):
    history = f"sqlite:{tmp_path / 'history.db'}"
    seen, left = run_until_killed("trigger", history)
    put_prices(left + PRICES[: -len(left)])
    reader = Reader()
    reader.proceed.set()
    with reader.worker(history=history, non_persistent="read_ahead", lease=killed_reader.LEASE), open_history(history) as store:
        wait_until(lambda: len(seen + reader.seen) >= len(PRICES) and store.in_doubt(), message=lambda: reader.seen)
        parked = [decode(each.envelope).body() for each in store.in_doubt()]
    assert (sorted(seen + reader.seen), parked) == (PRICES, [killed_reader.LAST_SEEN])
