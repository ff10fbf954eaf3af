"""Reorder articles that run low. See README.md."""

from dataclasses import dataclass

from jmsclient import Delivery, Worker

worker = Worker()  # jmsclient.toml names the history


@dataclass
class StockLevel:
    article: str
    left: int


@worker.trigger("stock", selector="region = 'EU'")
def reorder(level: StockLevel, delivery: Delivery) -> None:
    if level.left < 10:
        delivery.send("reorders", level.article)
