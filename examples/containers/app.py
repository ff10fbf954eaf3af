"""A worker that reads its broker and history URLs from the container's environment."""

import logging
from dataclasses import dataclass

from jmsclient import Worker

logger = logging.getLogger("shop")
worker = Worker()


@dataclass
class Shipment:
    order: int


@worker.trigger("shipments", concurrency=4)
def ship(shipment: Shipment) -> None:
    logger.info("shipped order %d", shipment.order)
