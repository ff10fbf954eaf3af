"""Charge each order once and send its invoice."""

from decimal import Decimal

import payments
from pydantic import BaseModel, Field

from jmsclient import Delivery, InDoubtError, Retry, Router


class Line(BaseModel):
    article: str
    quantity: int = Field(gt=0)
    price: Decimal


class Order(BaseModel):
    id: int
    customer: str
    lines: list[Line] = Field(min_length=1)


class Invoice(BaseModel):
    order: int
    total: Decimal


router = Router()


@router.trigger(
    "orders",
    id_from="body.id",
    retry=Retry(times=3, on=(payments.UnavailableError,)),
)
def charge(order: Order, delivery: Delivery) -> None:
    total = Decimal(sum(line.quantity * line.price for line in order.lines))
    try:
        payments.charge(order.customer, total)
    except payments.NoAnswerError as error:
        raise InDoubtError("the charge may have been made") from error
    delivery.send(
        "invoices",
        Invoice(order=order.id, total=total),
        properties={"uuid": f"invoice-{order.id}"},
    )
