"""Answer requests for a price."""

from jmsclient import Delivery, Worker

CENTS = {"tea": 450, "coffee": 520}

worker = Worker()


# A second reply is harmless, so the worker runs redeliveries without a history.
@worker.trigger("price-requests", concurrency=4, in_doubt="run")
def quote(article: str, delivery: Delivery) -> None:
    delivery.reply({"cents": CENTS.get(article)})
