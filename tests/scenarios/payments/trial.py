"""Sends claims in waves to two workers, disturbs each wave, and compares the bank's books with the letters afterwards.

The seed chooses the bank's faults, the order of the disturbances and the runs that fail. The timing of the processes still varies.
"""

import json
import random
import secrets
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import jmsclient
from jmsclient.history import State, open_history
from tests.scenarios.payments import service
from tests.scenarios.payments.bank import Bank
from tests.scenarios.payments.on_call import OnCall
from tests.support.brokers.launching import die_with_parent
from tests.support.cli import CommandLine, RunningCommand, environment
from tests.support.waiting import wait_until

JVM_OPTIONS = {"JMSCLIENT_JVM_OPTIONS": "-XX:TieredStopAtLevel=1"}
FREEZE_SECONDS = 2 * service.LEASE
OUTAGE_SECONDS = 3.0
"""Longer than the retries of a claim, so that some claims are dead-lettered."""
ROUND_SECONDS = 2.0
SETTLING_TIMEOUT = 180.0


@dataclass(frozen=True, kw_only=True)
class Plan:
    claims: int
    kills: int
    freezes: int
    outages: int


@dataclass(frozen=True, kw_only=True)
class Result:
    paid_twice: list[int]
    unpaid: list[int]
    lost_letters: list[int]
    """The paid claims that have no letter with the reference of a payment."""
    decisions: Counter[str]
    refused_decisions: list[str]
    failures_after_paying: int
    reactions: Counter[str]


class Trial(ExitStack):
    """The bank, the workers and the person on call. Logs go to `folder`.

    The workers and the commands use `broker`. The claims and letters go through `amqp`, so that this process starts no Java.
    """

    def __init__(self, folder, plan, *, seed, broker, amqp, history, handler, in_doubt):
        super().__init__()
        self._folder, self._plan, self._amqp = folder, plan, amqp
        self._chance = random.Random(seed)
        self._bank = Bank(seed, plan.claims)
        name = f"insurer-{secrets.token_hex(4)}"
        self._job = {"name": name, "broker": broker, "history": history, "bank": self._bank.url}
        self._job |= {"handler": handler, "in_doubt": in_doubt}
        self._job |= {queue: f"{name}.{queue}" for queue in ("claims", "letters", "failed")}
        settings = {"JMSCLIENT_URL": broker, "JMSCLIENT_HISTORY": history, "JMSCLIENT_NAMESPACE": name, **JVM_OPTIONS}
        self._on_call = OnCall(partial(CommandLine(folder), **settings), self._bank, has_steps=handler != "without steps")
        self._started = []
        self._unfinished = set(range(plan.claims))
        self._is_over = threading.Event()

    def run(self):
        self.enter_context(self._bank)
        self._history = self.enter_context(open_history(self._job["history"], namespace=self._job["name"]))
        self._history.trust()
        self._connection = self.enter_context(jmsclient.connect(self._amqp))
        self._workers = [self._start_worker(), self._start_worker()]
        self._rounds = self.enter_context(ThreadPoolExecutor(1)).submit(self._make_rounds)
        self.callback(self._is_over.set)

        plan = self._plan
        disturbances = [self._kill] * plan.kills + [self._freeze] * plan.freezes + [self._interrupt_bank] * plan.outages
        self._chance.shuffle(disturbances)
        for number, disturb in enumerate(disturbances):
            for worker in self._workers:
                worker.wait_for(service.READY)
            disturb(range(number, plan.claims, len(disturbances)))
        self._wait(self._rounds.done, SETTLING_TIMEOUT)
        return self._result()

    def _kill(self, wave):
        """Kill a worker during one of its requests or shortly afterwards, and replace it."""
        delay = self._chance.uniform(0, 0.4)
        victim = self._send_and_choose_victim(wave)
        time.sleep(delay)
        victim.process.kill()
        victim.process.wait()
        self._workers[self._workers.index(victim)] = self._start_worker()

    def _freeze(self, wave):
        """Freeze a worker beyond its lease. The broker leaves it its messages, so resends bring them to the other worker."""
        victim = self._send_and_choose_victim(wave)
        with self._on_call.knowing_of_a_freeze():
            victim.process.send_signal(signal.SIGSTOP)
            time.sleep(service.LEASE)
            self._send(claim for claim in wave for _ in self._workers)
            time.sleep(FREEZE_SECONDS - service.LEASE)
            victim.process.send_signal(signal.SIGCONT)

    def _interrupt_bank(self, wave):
        self._bank.stop()
        self._send(wave)
        time.sleep(OUTAGE_SECONDS)
        self._bank.start()

    def _send_and_choose_victim(self, wave):
        """Send the claims, and return a worker that is waiting for the bank's answer to one of them."""
        workers = {worker.process.pid: worker for worker in self._workers}
        self._send(wave)
        return self._wait(lambda: next((workers[each.worker] for each in self._bank.open_requests() if each.claim in wave), None))

    def _send(self, claims):
        with self._connection.create_session() as session:
            session.create_producer(self._job["claims"]).send_many(jmsclient.Message({"id": claim}) for claim in claims)

    def _start_worker(self):
        job = self._job | {"seed": self._chance.random()}
        command = [*die_with_parent(), sys.executable, service.__file__, json.dumps(job)]
        log = Path(self._folder, f"worker-{len(self._started)}.log")
        with log.open("wb") as output:
            process = self.enter_context(subprocess.Popen(command, stdout=output, stderr=output, env=environment(**JVM_OPTIONS)))
        self.callback(process.kill)
        self._started.append(RunningCommand(process, log))
        return self._started[-1]

    def _make_rounds(self):
        """Alert the person on call to parked and dead-lettered claims, until the history has completed every claim."""
        while self._unfinished and not self._is_over.wait(ROUND_SECONDS):
            states = self._states()
            self._unfinished = {claim for claim, state in states.items() if state != "completed"}
            if "in_doubt" in states.values():
                self._on_call.decide_parked_claims()
            if "dead_lettered" in states.values():
                self._on_call.requeue_dead_letters()

    def _states(self):
        entries = {claim: self._history.lookup("pay", str(claim), source="key") for claim in self._unfinished}
        return {claim: entry and _state_of(entry) for claim, entry in entries.items()}

    def _wait(self, condition, timeout=60.0):
        def checked():
            result = condition()
            if self._rounds.done():
                self._rounds.result()
            for worker in self._workers:
                assert worker.process.poll() is None, f"a worker exited:\n{worker.text()[-3000:]}"
            return result

        return wait_until(checked, timeout, message=self._report)

    def _report(self):
        logs = "\n".join(worker.text()[-3000:] for worker in self._workers)
        return f"unfinished claims: {self._states()}\nrefused decisions: {self._on_call.refusals[-3:]}\n{logs}"

    def _result(self):
        self._wait(lambda: not self._bank.open_requests())
        payments, claims = self._bank.payments(), range(self._plan.claims)
        consumer = self._connection.create_session().create_consumer(self._job["letters"])
        self._connection.start()
        letters = [message.get_body(dict) for message in iter(lambda: consumer.receive(timeout=2), None)]
        informed = {letter["id"] for letter in letters if letter["reference"] in payments.get(letter["id"], ())}
        return Result(
            paid_twice=[claim for claim in claims if len(payments.get(claim, ())) > 1],
            unpaid=[claim for claim in claims if claim not in payments],
            lost_letters=sorted(payments.keys() - informed),
            decisions=self._on_call.decisions,
            refused_decisions=self._on_call.refusals,
            failures_after_paying=sum(worker.text().count(service.FAILURE) for worker in self._started),
            reactions=self._bank.reactions,
        )


def _state_of(entry):
    is_dead_letter = entry.state is State.COMPLETED and entry.outcome == "dead_lettered"
    return "dead_lettered" if is_dead_letter else entry.state.value
