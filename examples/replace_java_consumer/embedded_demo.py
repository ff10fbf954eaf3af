"""Run the service on the embedded broker, with the messages of OrderProducer.java: `python embedded_demo.py`."""

import os
import tempfile
import time
from contextlib import chdir
from pathlib import Path

from ledger_service import cents_by_article, worker

from jmsclient import connect


def send_messages() -> None:
    with connect() as connection:
        session = connection.create_session()
        prices = session.create_producer("prices", persistent=False)
        for tick, article, cents in ((1, "tea", 450), (1, "tea", 450), (2, "coffee", 520)):
            prices.send(f'<price article="{article}" cents="{cents}"/>', properties={"TickNo": tick})
        deadline = time.monotonic() + 60
        while "coffee" not in cents_by_article and time.monotonic() < deadline:
            time.sleep(0.01)

        confirmations = session.create_temporary_queue()
        orders = session.create_producer("orders")
        for number, article in (("A-1", "tea"), ("A-1", "tea"), ("A-2", "coffee")):
            xml = f"<order><article>{article}</article><quantity>2</quantity></order>"
            orders.send(xml, properties={"OrderNo": number}, reply_to=confirmations)
        consumer = session.create_consumer(confirmations)
        for _ in range(2):
            reply = consumer.receive(60)
            print("no confirmation" if reply is None else reply.text)


if __name__ == "__main__":
    os.environ["JMSCLIENT_CONFIG"] = str(Path(__file__).absolute().with_name("jmsclient.toml"))
    os.environ["JMSCLIENT_URL"] = "embedded:"  # the environment wins over the file
    with tempfile.TemporaryDirectory() as folder, chdir(folder), worker:  # each run gets a new history and ledger
        send_messages()
