"""Sends grouped orders through one trigger of each kind. Each Java client runs in a child process, which has its own JVM."""

import os
import secrets
import subprocess
import sys
import time
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

from jmsclient.history import open_history
from tests.scenarios.chaos.chain import TIMEOUT, Result
from tests.scenarios.chaos.java_program import GROUPS
from tests.scenarios.chaos.swaps import OrderRecord, find_swaps, is_reassignment
from tests.support.brokers.launching import die_with_parent, listening


class JavaChain:
    """The sender and the workers, as a context manager. Logs go to `folder`."""

    def __init__(self, folder, url, history, workers, *, triggers):
        self._folder, self._url, self._history, self._worker_count, self._triggers = folder, url, history, workers, triggers
        self._prefix = f"chaos-{secrets.token_hex(4)}"
        self._processes = ExitStack()
        self._recoveries = []

    def __enter__(self):
        with open_history(self._history) as history:
            history.trust()
        with ExitStack() as on_failure:
            on_failure.push(self)
            self._workers = [self._start("work") for _ in range(self._worker_count)]
            self._wait(lambda: len(self._numbers("work", "ready")) == self._worker_count)
            self._sender = self._start("send")
            self._wait_for_work()
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        self._processes.close()

    def recover(self, node):
        """Wait until new orders flow through this node, and record how long each trigger took to resume."""
        self._wait(lambda: listening(node.port))
        available_at = time.time()
        self._wait_for_work()
        self._recoveries += [min(at for at in self._times(kind) if at > available_at) - available_at for kind in self._triggers]

    def finish(self):
        """Stop sending, read the output queues and count the outcomes."""
        self._sender.kill()
        self._sender.wait()
        sent = set(self._numbers("send", "sent"))
        self._wait_for_runs(set(sorted(sent)[-GROUPS:]))
        for worker in self._workers:
            worker.terminate()
        assert [worker.wait(TIMEOUT) for worker in self._workers] == [0] * self._worker_count, self._output()
        assert self._start("read").wait(TIMEOUT) == 0, self._output()
        runs = {kind: self._numbers("work", kind) for kind in self._triggers if kind != "transacted"}  # a rollback repeats a run
        outputs = {kind: self._numbers("read", kind) for kind in self._triggers if kind != "grouped"}
        outputs["outbox"] = list(dict.fromkeys(outputs["outbox"]))  # an outbox may repeat a send
        sequences = [*runs.values(), *outputs.values()]
        swaps = {(kind, swap) for kind, numbers in (*runs.items(), *outputs.items()) for swap in find_swaps(numbers)}
        disconnects = self._records("work", "disconnected")
        reassigned = sum(is_reassignment(swap, self._records("work", kind), disconnects) for kind, swap in swaps)
        with open_history(self._history) as history:
            in_doubt = len(history.in_doubt())
        return Result(
            orders=len(sent),
            lost=sum(len(sent - set(numbers)) for numbers in sequences),
            run_twice=sum(len(numbers) - len(set(numbers)) for numbers in sequences),
            out_of_order=len(swaps) - reassigned,
            reassigned=reassigned,
            in_doubt=in_doubt,
            dead_lettered=len(self._numbers("read", "dead")),
            paused=max(later - earlier for kind in self._triggers for earlier, later in pairwise(self._times(kind))),
            resumed=max(self._recoveries),
        )

    def _start(self, role):
        log, queues = self._log(role), [f"{self._prefix}.{kind}" for kind in self._triggers]
        log.touch()
        command = [sys.executable, Path(__file__).with_name("java_program.py"), role, self._url, self._history, log, *queues]
        environment = os.environ | {"JMSCLIENT_JVM_OPTIONS": "-XX:TieredStopAtLevel=1"}
        with log.with_suffix(".log").open("ab") as output:
            process = self._processes.enter_context(
                subprocess.Popen([*die_with_parent(), *command], stderr=output, env=environment)
            )
        self._processes.callback(process.kill)
        return process

    def _wait_for_work(self):
        """Wait until each trigger has run a new order of each group."""
        end = len(self._numbers("send", "sent")) + 4 * GROUPS
        self._wait(lambda: len(self._numbers("send", "sent")) >= end)
        self._wait_for_runs(set(self._numbers("send", "sent")[-GROUPS:]))

    def _wait_for_runs(self, numbers):
        self._wait(lambda: all(numbers <= set(self._numbers("work", kind)) for kind in self._triggers))

    def _wait(self, condition):
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            assert all(worker.poll() is None for worker in self._workers), f"a worker exited\n{self._output()}"
            assert time.monotonic() < deadline, f"the orders are stuck\n{self._output()}"
            time.sleep(0.25)

    def _log(self, role):
        return self._folder / f"{self._prefix}-{role}.runs"

    def _records(self, role, kind):
        rows = map(str.split, self._log(role).read_text().split("\n")[:-1])  # the last line may be incomplete
        return [OrderRecord(int(number), float(at), int(process)) for recorded, number, at, process in rows if recorded == kind]

    def _numbers(self, role, kind):
        return [record.number for record in self._records(role, kind)]

    def _times(self, kind):
        return [record.at for record in self._records("work", kind)]

    def _output(self):
        return "\n".join(log.read_text()[-3000:] for log in self._folder.glob(f"{self._prefix}-*.log"))
