"""Relays a message that ends the connection between two good ones, and drops it. The argument is the part that is too large."""

import os
import sys
import time

from jmsclient import Delivery, Message, Worker, WorkerOptions, connect
from jmsclient.cli.main import main
from jmsclient.events import subscribe

URL, QUEUE, HISTORY = os.environ["JVM_URL"], os.environ["QUEUE"], "sqlite:history.db"
body, filler = ("x" * 11_000_000, "") if sys.argv[1] == "body" else ("bad", "x" * 70_000)
events = []
subscribe(events.append)
worker = Worker(URL, name="reports", history=HISTORY, options=WorkerOptions(client_id=QUEUE))


@worker.trigger(QUEUE, outbox=True, order_by=lambda _: "all")
def report(text: str, delivery: Delivery) -> None:
    message = Message(body, properties={"uuid": "bad", "filler": filler}) if text == "bad" else Message(text)
    delivery.send(f"{QUEUE}.out", message)


def losses():
    return sum(event.name in ("link_lost", "link_flapping") for event in events)


with connect(URL) as connection, worker:
    consumer = connection.create_session().create_consumer(f"{QUEUE}.out")
    connection.send(QUEUE, "first")
    arrived = [consumer.receive(60).text]
    connection.send(QUEUE, "bad")
    while not (named := [event for event in events if event.name == "outbox_blocked"]):
        time.sleep(0.05)
    assert list(named[0].fields["ids"]) == ["bad"]
    assert "bytes may exceed the broker's frame limit" in named[0].text
    assert losses() == 2

    connection.send(QUEUE, "last")
    while not any(event.name == "link_steady" for event in events):  # the attempts continue, but leave this connection alone
        time.sleep(0.05)
    assert main(["outbox", "drop", "bad", "--history", HISTORY, "--namespace", "reports"]) == 0
    arrived.append(consumer.receive(60).text)
print(*arrived)
