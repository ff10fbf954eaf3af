"""The order service's worker. See README.md."""

from collections.abc import Iterator
from contextlib import contextmanager

import billing

from jmsclient import Middleware, PendingMessage, Worker


class ServiceName(Middleware):
    """Adds the service's name to every outgoing message."""

    @contextmanager
    def around_send(self, outgoing: PendingMessage) -> Iterator[None]:
        outgoing.message.set_property("service", "orders")
        yield


worker = Worker(middleware=[ServiceName()])
worker.include(billing.router)
