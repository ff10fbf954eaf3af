"""A worker whose handler pays through `Delivery.once`, with a bank that follows a script."""

import asyncio
import time

from jmsclient import Delivery, Message, Retry, Worker, connect
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Replace
from jmsclient.history.memory import MemoryHistory
from jmsclient.message.dead_letter import FAILED_AT
from tests.support.waiting import wait_until


class AgingClock:
    """The history's clock, which a test can move forward."""

    def __init__(self):
        self.skipped = 0.0
        self.wakeup, self.wall = SYSTEM_CLOCK.wakeup, SYSTEM_CLOCK.wall

    def monotonic(self):
        return time.monotonic() + self.skipped


class DurableHistory(MemoryHistory):
    """A history that lists the sizes of its exchanges of steps, and refuses them while `refuses_steps` is set."""

    durable = True
    refuses_steps = False

    def __init__(self):
        self.clock = AgingClock()
        super().__init__(clock=self.clock)
        self.step_exchanges = []

    def exchange(self, commands):
        if count := sum(isinstance(command, Replace) for command in commands):
            self.step_exchanges.append(count)
            if self.refuses_steps:
                raise HistoryUnavailableError("the history is down")
        return super().exchange(commands)


class Payments:
    """The trigger `pay` on `claims`. Each call of `transfer` is listed in `calls`, and takes its outcome from `script`."""

    def __init__(self, broker, history):
        self.broker = broker
        self.history = history
        self.calls = []
        self.script = []

    def transfer(self, claim) -> str:
        self.calls.append(claim)
        outcome = self.script.pop(0) if self.script else f"paid {claim}"
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome() if callable(outcome) else outcome

    async def transfer_async(self, claim) -> str:
        await asyncio.sleep(0)
        return self.transfer(claim)

    def handler(self, style="plain", *failures):
        """Return a handler that pays, raises the next of `failures` if one is left, and sends the result to `letters`."""
        remaining = list(failures)

        def finish(delivery, reference):
            if remaining:
                raise remaining.pop(0)
            delivery.send("letters", str(reference))

        def plain(claim: str, delivery: Delivery):
            finish(delivery, delivery.once("pay", self.transfer, claim))

        async def awaiting(claim: str, delivery: Delivery):
            finish(delivery, await delivery.once("pay", self.transfer_async, claim))

        return plain if style == "plain" else awaiting

    def worker(self, handler, **settings):
        self.running = Worker(self.broker.url, history=settings.pop("history", self.history))
        defaults = {"retry": Retry(3, first=0.001), "error_destination": "errors"}
        self.running.trigger("claims", name="pay", **defaults | settings)(handler)
        return self.running

    def send(self, key="17", body=None, **arguments):
        self.broker.send("queue:///claims", Message(body or key, properties={"uuid": key}), **arguments)

    def messages(self, queue):
        return self.broker.messages(f"queue:///{queue}")

    def wait_for(self, queue, count=1):
        wait_until(lambda: len(self.messages(queue)) >= count, message=lambda: repr((self.calls, self.history.in_doubt())))
        return self.messages(queue)

    def letters(self, count=1):
        return [letter.body for letter in self.wait_for("letters", count)]

    def parked(self, count=1):
        wait_until(lambda: len(self.history.in_doubt("pay")) == count, message=lambda: repr((self.calls, self.messages("errors"))))
        return {parked.id: parked.reason for parked in self.history.in_doubt("pay")}

    def steps(self, key="17"):
        return {step.name: step.state for step in self.history.steps("pay", key)}

    def note(self, key="17"):
        return self.history.steps("pay", key)[-1].note

    def decide(self, key="17", **decision):
        self.history.decide_step("pay", key, by="on call", **decision)

    def requeue(self, body=None, age=0):
        """Move the dead letter back to `claims`, as a broker's tool would. `body` replaces its own, and `age` makes it older."""
        self.wait_for("errors")
        with connect(self.broker.url) as connection, connection.create_session() as session:
            letter = session.create_consumer("errors").receive(5)
        properties = dict(letter.properties) | {FAILED_AT: letter.properties[FAILED_AT] - age}
        self.broker.send("queue:///claims", Message(body or letter.body, properties=properties))
