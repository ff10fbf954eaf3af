"""Payments whose step has a lookup, with answers that follow a script."""

import asyncio

from jmsclient import Delivery, NotDone, resolved_by
from jmsclient.history.step_decisions import read_ledger
from tests.support.payments import Payments
from tests.support.waiting import wait_until

AFTER = 600


class LookedUpPayments(Payments):
    """Each call of `find` is listed in `questions`, and takes its outcome from `answers`. By default it finds nothing."""

    def __init__(self, broker, history):
        super().__init__(broker, history)
        self.questions = []
        self.answers = []

    def find(self, claim):
        self.questions.append(claim)
        answer = self.answers.pop(0) if self.answers else NotDone()
        if isinstance(answer, BaseException):
            raise answer
        return answer() if callable(answer) else answer

    async def find_async(self, claim):
        await asyncio.sleep(0)
        return self.find(claim)

    def handler(self, style="plain", *, after=AFTER):
        """Return a handler that pays, and sends the result to `letters`."""
        transfer = resolved_by(self.find, after=after)(self.transfer)
        transfer_async = resolved_by(self.find_async, after=after)(self.transfer_async)

        def plain(claim: str, delivery: Delivery):
            delivery.send("letters", delivery.once("pay", transfer, claim))

        async def awaiting(claim: str, delivery: Delivery):
            delivery.send("letters", await delivery.once("pay", transfer_async, claim))

        async def threaded(claim: str, delivery: Delivery):
            delivery.send("letters", await delivery.once("pay", asyncio.to_thread, transfer, claim))

        return {"plain": plain, "async": awaiting, "to_thread": threaded}[style]

    def ledger(self, key="17"):
        return read_ledger(self.history, "pay", key)

    def due_in(self, key="17"):
        return self.ledger(key).seconds_until_due(is_trusted=False)

    def rerun(self, *, waited=0, key="17"):
        """Let the history's clock advance, and run the parked message again. Return whether it has completed."""
        wait_until(lambda: self.history.get("pay", key))
        attempt = self.history.get("pay", key).attempt
        if waited:
            self.history.clock.skipped += waited
        letters = len(self.messages("letters"))
        self.history.decide("pay", key, "new", "on call")

        def has_ended():
            is_parked_again = any(parked.id == key and parked.attempt > attempt for parked in self.history.in_doubt("pay"))
            return is_parked_again or len(self.messages("letters")) > letters

        wait_until(has_ended)
        return len(self.messages("letters")) > letters
