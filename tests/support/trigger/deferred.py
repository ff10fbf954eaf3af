"""Advances a manual clock for a trigger that has deferred one message."""

from tests.support.waiting import wait_until


def advance_while_held(trigger, clock, seconds):
    parts = trigger.pipeline._parts
    wait_until(lambda: len(parts.deferred) == 1)  # the counter rises before the message's timer is set
    clock.advance(seconds)
    parts.waker.wake()  # a wait that began just after the advance would never time out
