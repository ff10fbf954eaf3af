"""A worker that ships each customer's parcels through a step, with a carrier that follows a script and keeps books."""

import threading

from jmsclient import Delivery, Done, Message, NotDone, Worker, resolved_by
from jmsclient.trigger.reruns.counts import parked_counts
from tests.support.waiting import TIMEOUT, wait_until

AFTER = 0.05


class Shipping:
    """The trigger `ship` on `parcels`. A parcel such as `a2` belongs to the customer `a`.

    `script` maps a parcel to the outcomes of its next calls: an error, "late" (it takes effect, and then fails), or an event to
    wait for. `effects` lists the parcels that the carrier has booked, and `finished` those whose handler has reached its end.
    """

    source = "parcels"

    def __init__(self, broker, history):
        self.broker, self.history = broker, history
        self.script, self.calls, self.effects, self.finished, self.attempts = {}, [], [], [], {}
        self.answers = threading.Event()
        """The lookup fails until this is set."""
        self.answers.set()

    def book(self, parcel: str) -> str:
        self.calls.append(parcel)
        outcome = self.script[parcel].pop(0) if self.script.get(parcel) else None
        if isinstance(outcome, BaseException):
            raise outcome
        if isinstance(outcome, threading.Event):
            outcome.wait(TIMEOUT)
        self.effects.append(parcel)
        if outcome == "late":
            raise TimeoutError("no answer")
        return parcel

    def find(self, parcel: str):
        if not self.answers.is_set():
            raise ConnectionError("the carrier is down")
        return Done(parcel) if parcel in self.effects else NotDone()

    def handler(self, *, lookup=True):
        book = resolved_by(self.find, after=AFTER)(self.book) if lookup else self.book

        def ship(parcel: str, delivery: Delivery):
            self.attempts[parcel] = delivery.attempt
            self.finished.append(delivery.once("book", book, parcel))

        return ship

    def worker(self, handler=None, *, lookup=True, **settings):
        self.running = Worker(self.broker.url, history=self.history)
        settings = {"in_doubt": "run", "error_destination": "errors"} | settings
        self.running.trigger(self.source, name="ship", **settings)(handler or self.handler(lookup=lookup))
        return self.running

    @property
    def trigger(self):
        return self.running.triggers["ship"]

    def send(self, *parcels, properties=None, **arguments):
        for parcel in parcels:
            message = Message(parcel, properties={"uuid": parcel, "customer": parcel[0], **(properties or {})})
            self.broker.send("queue:///parcels", message, **arguments)

    def parked(self):
        return {parked.id: parked.reason for parked in self.history.in_doubt("ship")}

    def needing_person(self):
        """Return the gauge's value, or None while the worker is starting."""
        counts = parked_counts(self.history.count_parked("ship").messages, self.trigger.reruns)
        return counts and counts.needing_person

    def until(self, condition):
        wait_until(condition, message=lambda: repr((self.calls, self.finished, self.parked(), self.history.decided("ship"))))

    def until_finished(self, count):
        self.until(lambda: len(self.finished) >= count and not self.parked() and not self.history.decided("ship"))

    def polls_pass(self, count=10):
        """Wait for several polls of the trigger's watch, and for the lane to take what they have decided."""
        watch, polls = self.trigger.reruns, []
        if watch is not None:
            poll = watch.poll
            watch.poll = lambda *arguments: polls.append(poll(*arguments))
            wait_until(lambda: len(polls) >= count)
            del watch.poll
        self.until(lambda: not self.history.decided("ship") and not self.trigger.active_messages)
