"""stock.py for Artemis as shipped, where the STOMP programs' addresses are topics that keep their prefix. See README.md."""

from stock import StockLevel

from jmsclient import Delivery, Topic, Worker

worker = Worker()  # jmsclient.toml names the history


@worker.trigger(Topic("/queue/stock"), subscription="stock", selector="region = 'EU'")
def reorder(level: StockLevel, delivery: Delivery) -> None:
    if level.left < 10:
        delivery.send(Topic("/queue/reorders"), level.article)
