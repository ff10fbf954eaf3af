"""Follow prices and telemetry, and charge each order once. See jmsclient.toml."""

from dataclasses import dataclass
from pathlib import Path

from jmsclient import ResolverRequest, Status, Worker

PAYMENTS = Path("payments")  # stands in for a payment provider: one file per order

worker = Worker(name="shop")


@dataclass
class Order:
    id: int
    cents: int


def report(*words: object) -> None:
    print(*words, flush=True)


@worker.trigger("prices")
def show_price(price: str) -> None:
    report("price", price)


@worker.trigger("telemetry")
def show_reading(reading: str) -> None:
    report("reading", reading)


@worker.trigger("orders")
def charge(order: Order) -> None:
    PAYMENTS.mkdir(exist_ok=True)
    payment = PAYMENTS / str(order.id)
    payment.write_text("pending")
    report("charged", order.cents, "cents for order", order.id)
    payment.write_text("paid")


def was_charged(request: ResolverRequest) -> Status:
    """Decide on an order that the history cannot classify, as after a crash."""
    payment = PAYMENTS / str(request.message.get_body(Order).id)
    if not payment.exists():
        return Status.NEW
    return Status.DUPLICATE if payment.read_text() == "paid" else Status.IN_DOUBT
