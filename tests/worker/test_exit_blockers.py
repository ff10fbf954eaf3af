"""A warning names the threads that keep the process alive after a stop."""

from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest

from jmsclient.worker.exit_blockers import warn_of_exit_blockers
from tests.support.waiting import TIMEOUT, wait_until


@pytest.mark.parametrize("task", [SimpleQueue.get, lambda queue, timeout: queue.get(timeout=timeout)], ids=["built-in", "python"])
def test_pool_thread_is_named_only_while_it_is_busy(caplog, task):
    def is_named():
        caplog.clear()
        warn_of_exit_blockers()
        return "thread 'reports_0'" in caplog.text

    queue = SimpleQueue()
    with ThreadPoolExecutor(1, "reports") as pool:
        wait_until(pool.submit(task, queue, timeout=TIMEOUT).running)
        assert is_named()
        queue.put(None)
        wait_until(lambda: not is_named())
