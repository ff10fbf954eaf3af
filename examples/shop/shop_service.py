"""Follow prices and telemetry, charge each order once, and book each return once. See jmsclient.toml."""

from dataclasses import dataclass
from pathlib import Path

from jmsclient import Delivery, Status, TransientNoEffectError, Worker

PAYMENTS = Path("payments")  # stands in for a payment provider: one file per order
RETURNS = Path("returns")  # the shop's own records: one file per returned order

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
    delivery.once("pay", pay, order)
    delivery.send("receipts", order, properties={"uuid": f"receipt-{order.id}"})


def pay(order: Order) -> None:
    try:
        PAYMENTS.mkdir(exist_ok=True)
    except OSError as error:  # like a refused connection; any later error parks the order
        raise TransientNoEffectError("the provider cannot be reached") from error
    payment = PAYMENTS / str(order.id)
    payment.write_text("pending")
    report("charged", order.cents, "cents for order", order.id)
    payment.write_text("paid")


@worker.trigger("returns")
def book_return(order: Order) -> None:
    RETURNS.mkdir(exist_ok=True)
    with (RETURNS / str(order.id)).open("x") as record:  # fails if the file exists, like a unique key
        record.write("booked")
    report("booked the return of order", order.id)


def was_booked(order: Order) -> Status:
    """Decide on a return after a crash. New is safe, because `book_return` cannot create a second record."""
    record = RETURNS / str(order.id)
    if not record.exists():
        return Status.NEW
    return Status.DUPLICATE if record.read_text() == "booked" else Status.IN_DOUBT
