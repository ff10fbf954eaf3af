"""The components of a liveness schedule: a broker, a history, a carrier, the hosts and the customers. There is no operator."""

from __future__ import annotations

import math

from jmsclient import Message
from jmsclient.jms.sending.outgoing import build_content
from jmsclient.transport.registry import register
from tests.scenarios.simulation.application import DEAD_LETTERS, ORDERS
from tests.scenarios.simulation.broker import JAVA_CLIENT, SimulatedBroker
from tests.scenarios.simulation.host import SCHEME, Host
from tests.scenarios.simulation.liveness.book import BUSY_CUSTOMER, OrderBook
from tests.scenarios.simulation.liveness.carrier import Carrier
from tests.scenarios.simulation.liveness.plan import Plan
from tests.scenarios.simulation.liveness.service import LONG_STEPS, SHIPPED, USUAL_STEPS, ShippingService
from tests.scenarios.simulation.liveness.sized_history import SizedHistory, SizedHistoryServer
from tests.scenarios.simulation.world import World

CAPABILITIES = {
    "amqp": {},
    "amqp with a hold limit": {"hold_limit": 1800.0},
    "java": JAVA_CLIENT | {"max_unsettled": 100},
}
PADDING = "x" * 50_000
"""Makes an order large if the history has a size, so that a hundred followers can fill it."""


class Site:
    """The simulated system. Create and use it only on threads of the server process."""

    def __init__(self, world: World, plan: Plan, book: OrderBook) -> None:
        self.world = world
        self.plan = plan
        self.book = book
        self.carrier = Carrier(world, book, plan.call_seconds)
        self.history = SizedHistoryServer(world, book, plan.history_bytes)
        self.broker = SimulatedBroker(world, CAPABILITIES[plan.client], plan.delivery_limit - 1)
        self.hosts: list[Host] = []
        self.disturbed_until = math.inf
        """The end of the latest fault that may hold up every customer, which is infinite while that fault lasts."""
        self._service = ShippingService(world, plan, book, self.carrier)
        register(SCHEME, self.broker)
        for queue in (ORDERS, SHIPPED, DEAD_LETTERS):
            self.broker.waiting(queue)  # the first use creates the queue

    def add_host(self, name: str) -> Host:
        self.hosts.append(Host(name, self.world, self._service, self.broker, SizedHistory(self.world, self.history)))
        return self.hosts[-1]

    def send_busy_order(self) -> None:
        self._send(BUSY_CUSTOMER, USUAL_STEPS)

    def send_other_order(self, *, may_be_long: bool = True) -> None:
        """Send an order of a random other customer, unless the trigger is serial."""
        if self.plan.concurrency > 1:
            is_long = may_be_long and self.world.chance(self.plan.long_share)
            self._send(f"c{self.world.random.randrange(self.plan.customers)}", LONG_STEPS if is_long else USUAL_STEPS)

    def _send(self, customer: str, steps: int) -> None:
        order = self.book.add(customer, steps)
        self.world.log("sends", order.name, "of", customer)
        properties = {"uuid": order.name, "customer": customer, "padding": PADDING if self.plan.history_bytes else ""}
        message, now = Message(order.name, properties=properties), self.world.servers.wall_ahead + self.world.scheduler.now
        self.broker.send(
            ORDERS, [build_content(message, destination=ORDERS, message_id=f"ID:{order.number}", now=now, persistent=True)]
        )
