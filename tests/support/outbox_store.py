"""Adds messages to a history's outbox and drains it."""

from jmsclient.history.commands import Complete, Outgoing
from jmsclient.history.outbox import OutboxQueue

QUEUE = OutboxQueue("orders {é}%", "queue:///invoices ü?x")


def complete(history, name, *keys, token="mine", padding=0, **settings):
    outgoing = [Outgoing(QUEUE.destination, key, f"{name}{n}".encode() + b"\xff" * padding) for n, key in enumerate(keys)]
    return history.exchange([Complete(trigger=QUEUE.trigger, id=name, token=token, outgoing=outgoing, **settings)])[0]


def drain(store):
    rows = store.take(QUEUE, "relay", 60)
    store.settle(QUEUE, "relay", [row[0] for row in rows], {})
    return [row[2] for row in rows]
