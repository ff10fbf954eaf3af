from dataclasses import asdict, dataclass

import archive
import positions
import shipments
from database import engine, orders
from sqlalchemy.orm import Session

from jmsclient import Delivery, Worker
from jmsclient.history import SqlHistory

history = SqlHistory(engine, namespace="parcels")
worker = Worker(name="parcels", history=history)
worker.include(archive.router)
worker.include(shipments.router)
worker.include(positions.router)


@dataclass
class Order:
    id: int
    customer: str
    address: str


@worker.trigger(
    "orders",
    error_destination="orders.failed",
    id_from="body.id",
    history_ttl=7 * 86400,
    retry=5,
    order_by="body.customer",
)
def book(order: Order, session: Session, delivery: Delivery) -> None:
    session.execute(orders.insert(), asdict(order))
    delivery.send("invoices", order)
    delivery.send("shipments", order)
