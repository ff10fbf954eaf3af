from dataclasses import dataclass

import carrier

from jmsclient import Delivery, Router

router = Router()


@dataclass
class Shipment:
    id: int
    customer: str
    address: str


@router.trigger(
    "shipments",
    error_destination="shipments.failed",
    id_from="body.id",
    history_ttl=7 * 86400,
    in_doubt="run",
    retry=5,
    on_retry_failure="suspend",
    monitor=carrier.is_up,
    timeout=25,
    concurrency=8,
    order_by="body.customer",
)
def ship(shipment: Shipment, delivery: Delivery) -> None:
    order = {"id": shipment.id, "address": shipment.address}
    label = delivery.once("buy", carrier.post, "/labels", order)
    pickup = delivery.once("book", carrier.post, "/pickups", order | {"label": label})
    shipped = {"id": shipment.id, "label": label, "pickup": pickup}
    delivery.send("shipped", shipped, properties={"uuid": f"shipped-{shipment.id}"})
