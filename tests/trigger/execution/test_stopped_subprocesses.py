"""Tests handlers whose subprocess is ended by a stop signal."""

from __future__ import annotations

from concurrent.futures.process import BrokenProcessPool
from subprocess import CalledProcessError, CompletedProcess

import pytest

from jmsclient import Worker
from jmsclient.system.signals import STOPPED_EXIT_CODES
from jmsclient.testing import Jms
from tests.support.waiting import wait_until

STOPPED = STOPPED_EXIT_CODES[0]


def checked():
    raise CalledProcessError(STOPPED, "convert")


def wrapped():
    raise ExceptionGroup("tasks", [CalledProcessError(STOPPED, "convert")])


def inspected():
    result = CompletedProcess("convert", STOPPED)
    raise RuntimeError(result.returncode)


def pooled():
    raise BrokenProcessPool


def failed():
    raise CalledProcessError(1, "convert")


def run(jms, convert, *, stops, **settings):
    worker, calls = Worker(history="sqlite:unused.db"), []

    @worker.trigger("videos", **settings)
    def handle(video: str):
        calls.append(video)
        if stops:
            worker.request_stop()
        convert()

    jms.run(worker)
    jms.send("videos", "intro")
    wait_until(lambda: calls)
    if stops:
        jms.stop(worker)
        jms.run(worker)
        jms.clock.advance(60)


@pytest.mark.parametrize("transacted", [False, True])
@pytest.mark.parametrize("convert", [checked, wrapped, inspected, pooled])
@pytest.mark.slow_except(2)
def test_message_is_in_doubt_as_after_a_crash(convert, transacted):
    with Jms() as jms:
        run(jms, convert, stops=True, transacted=transacted)
        assert ([parked.body for parked in jms.in_doubt], jms.dead_letters) == (["intro"], [])


@pytest.mark.parametrize(("convert", "stops"), [(checked, False), (failed, True)])
def test_other_ends_of_a_subprocess_fail_the_message(convert, stops):
    with Jms() as jms:
        run(jms, convert, stops=stops)
        assert [message.body for message in jms.dead_letters] == ["intro"]
