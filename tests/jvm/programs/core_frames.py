"""Sends messages around Artemis's default core frame limit of 128 KiB on one connection, and prints each outcome."""

import os

from jmsclient import Message, SendError, connect

QUEUE = os.environ["QUEUE"]
MESSAGES = {  # the core protocol takes two bytes for a character
    "large body": Message("x" * 2_000_000),
    "120 KB property": Message("fits", properties={"filler": "x" * 60_000}),
    "140 KB property": Message("exceeds", properties={"filler": "x" * 70_000}),
    "small": Message("small"),
}

with connect(os.environ["JVM_URL"]) as connection:
    for name, message in MESSAGES.items():
        try:
            connection.send(QUEUE, message)
        except SendError as error:
            print(f"{name}: {'in doubt' if error.in_doubt else 'unsent'}")
            continue
        with connection.create_session() as session:
            received = session.create_consumer(QUEUE).receive(20)
        print(f"{name}: {'stored' if received and received.text == message.text else 'lost'}")
