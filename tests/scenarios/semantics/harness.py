"""Runs each step on both the model and the application, and compares the results.

The scripted scenario (`scenario.py`) and the random walk share this harness. It owns the destination of a case, sends messages to
it and checks each delivery. The caller decides the order of the steps.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf
from typing import Any

from jmsclient import Queue, Topic
from jmsclient.destination import Destination
from tests.scenarios.semantics.application import APPLICATIONS
from tests.scenarios.semantics.cases import Buffering, Case, SourceKind
from tests.scenarios.semantics.model import Delivery, Model
from tests.scenarios.semantics.providers import Provider

LIMIT = 2
"""The redelivery limit of destinations that have one."""
EARLY_DELIVERY_WAIT = 0.01
"""Real seconds to wait for a message that would be delivered too early."""
SELECTOR = "colour = 'blue'"


class ModelHarness:
    """Runs one case on one provider. Each method raises AssertionError if the result differs from the model.

    Args:
        delay: The session's redelivery delay in seconds.
        limited: Whether the destination has a redelivery limit.
        selective: Whether the application uses a selector.
    """

    def __init__(
        self, case: Case, provider: Provider, *, delay: float = 0.0, limited: bool = False, selective: bool = False
    ) -> None:
        self.case = case
        self.provider = provider
        kind = Topic if case.source_kind in (SourceKind.TOPIC, SourceKind.DURABLE) else Queue
        name = provider.name(kind, limit=LIMIT if limited else None)
        self._destination: Destination = kind(name, read_ahead_allowed="yes" if case.buffering is Buffering.TAKEN else "no")
        self._selector = SELECTOR if selective else None
        self.model = Model(
            case,
            provider.now,
            redelivery_delay=delay,
            limit=LIMIT if limited else inf,
            browses_expired=provider.browses_expired,
            requeues_as_returned=provider.requeues_as_returned,
        )
        self.application = APPLICATIONS[case.style](case, provider, self._destination, self._selector, delay)
        self._steps: list[str] = []

    def __str__(self) -> str:
        """Return the steps that have succeeded so far."""
        return " ".join(self._steps)

    def record(self, description: str) -> None:
        """Record a step for the failure message."""
        self._steps.append(description)

    # -- messages -----------------------------------------------------------------------------------------------------

    def send(self, text: str, **special: Any) -> None:
        """Send a message. `special` holds keyword arguments of `Model.send`."""
        now = self.provider.now()
        self.provider.send(self._destination, text, persistent=self.case.buffering is Buffering.KEPT, **special)
        self.model.send(text, now, **special)

    def next(self) -> Delivery | None:
        """Have the application receive the next message, advancing time if needed. Return None if no message is expected."""
        due = self.model.due
        if due is None:
            return None
        if self.provider.has_manual_clock and due > self.provider.now():
            time.sleep(EARLY_DELIVERY_WAIT)
            self.check_nothing_arrives()  # the message must not arrive early
            self.provider.wait_until(due)
        delivery = self._receive_and_check(self.application.take, "the application gets")
        self.model.deliver(delivery)
        return delivery

    def check_nothing_arrives(self) -> None:
        """Check that the application receives nothing now, except messages that are optional for a browser."""
        while (delivery := self.application.poll_unexpected()) is not None:
            self.model.deliver(self._match(delivery, self.model.possible(), "the application still gets"))

    def _receive_and_check(self, take: Callable[[], Delivery | None], description: str) -> Delivery:
        """Call `take` and check its result.

        Time may pass during the call, so deliveries allowed before or after it are accepted.
        """
        before = self.model.possible()
        seen = take()
        return self._match(seen, list(dict.fromkeys([*before, *self.model.possible()])), description)

    def _match(self, seen: Delivery | None, possible: list[Delivery], description: str) -> Delivery:
        """Return the allowed delivery that matches `seen`, or raise AssertionError."""
        for delivery in possible:
            if seen is not None and self.provider.matches(seen, delivery, self.case.source_kind):
                self.record(repr(delivery))
                return delivery
        raise AssertionError(f"{self}: then {description} {seen or 'nothing'} instead of {possible}")

    def check_other_consumer(self, *, drain: bool = False) -> None:
        """Have another consumer receive the next message. With `drain`, it must receive exactly the remaining messages."""
        with self.application.second_consumer(None if drain else self._selector) as receive:
            while (due := self.model.due) is not None:
                self.provider.wait_until(due)
                self.model.deliver_to_other(self._receive_and_check(lambda: receive(None), "another consumer gets"))
                if not drain:
                    return
            surplus = receive(0)
            assert surplus is None, f"{self}: then {surplus} is left over"

    # -- operations on the current message -------------------------------------------------------------------------------

    def acknowledge(self) -> None:
        """Acknowledge, or commit."""
        self.application.acknowledge()
        self.model.acknowledge()

    def finish(self) -> None:
        """Finish processing the current message, so that a listener returns."""
        self.application.finish()
        self.model.finish()

    def recover(self) -> None:
        """Recover, or roll back."""
        self.record("recover")
        self.model.recover()  # The model goes first, because the delay begins before the real call returns.
        self.application.recover()

    def fail(self) -> None:
        """Have the application raise an exception."""
        self.record("raise")
        self.model.fail()
        self.application.fail()

    def close(self) -> None:
        """Close the consumer, and continue with a new session."""
        self.record("close")
        self.application.close()
        self.finish()
        self.model.close()

    def stop_and_start(self) -> None:
        """Stop and restart the connection, which must not affect deliveries."""
        self.record("stop")
        self.application.stop_and_start()

    def idle(self) -> None:
        """Stay idle until the kept messages are released to other consumers."""
        self.record("idle")
        self.application.idle()

    def shut_down(self) -> None:
        """End the application, and check the remaining messages and the dead letters against the model."""
        self.record("end")
        self.application.end()
        self.model.shut_down()
        self.check_other_consumer(drain=True)
        self.application.unsubscribe()
        expected = sorted(self.model.dead_letters)
        dead = sorted(self.provider.dead_letters(self._destination, len(expected)))
        assert dead == expected, f"{self}: then {dead} went to the error destination instead of {expected}"
        self.provider.check()
