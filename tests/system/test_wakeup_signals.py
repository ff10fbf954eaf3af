"""A signal that is directed at a waiting thread does not end its wait."""

import signal
import sys
import threading

import pytest

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.system.wakeup import new_wakeup
from tests.support.waiting import TIMEOUT


@pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")
def test_wait_resumes_after_a_signal():
    wakeup, results = new_wakeup(SYSTEM_CLOCK), []
    thread = threading.Thread(target=lambda: results.append(wakeup.wait()))
    previous = signal.signal(signal.SIGURG, lambda *_: None)
    try:
        thread.start()
        for _ in range(20):
            signal.pthread_kill(thread.ident, signal.SIGURG)
            thread.join(0.002)
            assert thread.is_alive()
    finally:
        wakeup.wake()
        thread.join(TIMEOUT)
        signal.signal(signal.SIGURG, previous)
    assert results == [True]
