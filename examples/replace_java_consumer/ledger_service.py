"""Book XML orders and follow prices. jmsclient.toml holds all settings; see README.md."""

from pathlib import Path
from xml.etree.ElementTree import Element

from jmsclient import Delivery, ResolverRequest, Status, Worker

LEDGER = Path("ledger.txt")  # stands in for the system that books orders
cents_by_article: dict[str, int] = {}

worker = Worker()


@worker.trigger("orders")
def book(order: Element, delivery: Delivery) -> None:
    number = str(delivery.message.properties["OrderNo"])
    with LEDGER.open("a", encoding="utf-8") as ledger:
        print(number, order.findtext("quantity"), order.findtext("article"), file=ledger)
    delivery.reply(Element("booked", order=number))


def was_booked(request: ResolverRequest) -> Status:
    """Decide on an order whose worker died while handling it."""
    lines = LEDGER.read_text(encoding="utf-8").splitlines() if LEDGER.exists() else []
    if not any(line.startswith(f"{request.message.properties['OrderNo']} ") for line in lines):
        return Status.NEW
    # The reply is sent after the handler returns, so it may be missing. DUPLICATE would not send it.
    return Status.IN_DOUBT


@worker.trigger("prices")
def follow(price: Element) -> None:
    cents_by_article[price.attrib["article"]] = int(price.attrib["cents"])
    print("price of", price.attrib["article"], "is", price.attrib["cents"], flush=True)
