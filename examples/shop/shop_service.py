"""Follow prices and telemetry, charge each order once, and send its receipt. See jmsclient.toml."""

from dataclasses import dataclass
from pathlib import Path

from jmsclient import Delivery, InDoubtError, Status, TransientError, Worker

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
def charge(order: Order, delivery: Delivery) -> None:
    state = payment_state(order)  # an earlier run may have charged it
    if state is None:
        pay(order)
    elif state != "paid":
        raise TransientError("the payment is pending")
    delivery.send("receipts", order, properties={"uuid": f"receipt-{order.id}"})


def pay(order: Order) -> None:
    PAYMENTS.mkdir(exist_ok=True)
    payment = PAYMENTS / str(order.id)
    try:
        payment.write_text("pending")
        report("charged", order.cents, "cents for order", order.id)
        payment.write_text("paid")
    except OSError as error:  # as after a timeout, a retry could charge again
        raise InDoubtError(f"the charge may have been made: {error!r}") from error


def is_payment_clear(order: Order) -> Status:
    """Decide on an order after a crash. A missing payment may still be on its way, and a Duplicate would need a person."""
    return Status.NEW if payment_state(order) == "paid" else Status.IN_DOUBT


def payment_state(order: Order) -> str | None:
    payment = PAYMENTS / str(order.id)
    return payment.read_text() if payment.is_file() else None
