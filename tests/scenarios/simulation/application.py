"""The simulated application: a trigger with random settings, its resolver and monitor, and the orders that it processes."""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Any

from jmsclient import Message, Queue, ResolverRequest, Retry, Status, Topic, TriggerOptions, Worker
from jmsclient.destination import ReadAheadAllowed
from jmsclient.worker.definition import TriggerSettings
from tests.scenarios.simulation.handler import OUTPUTS, Handler
from tests.scenarios.simulation.middleware import middleware_of
from tests.scenarios.simulation.orders import Order, order_in
from tests.scenarios.simulation.settings import FEATURES, draw_settings
from tests.scenarios.simulation.world import World

TRIGGER = "book"
ORDERS, PAYMENTS, DEAD_LETTERS = map(Queue, ("orders", "payments", "DLQ"))


class Application:
    def __init__(self, world: World) -> None:
        self._world = world
        self.drawn = drawn = draw_settings(world)
        self.orders: dict[str, Order] = {}
        self.sources = {"queue": [ORDERS], "topic": [Topic("news")]}.get(drawn.source, [ORDERS, PAYMENTS])
        self.outputs = OUTPUTS[: drawn.outputs]
        self.dead_letters = Queue(drawn.error_destination) if drawn.error_destination else DEAD_LETTERS
        self._handler = Handler(world, drawn, self.orders)
        self.runs = self._handler.runs

    def __str__(self) -> str:
        usual = {name: value for name, (_, value, _) in FEATURES.items()}
        return " ".join(f"{name}={value}" for name, value in vars(self.drawn).items() if value != usual.get(name, ...))

    def new_order(self) -> Order:
        random = self._world.random
        persistent = random.random() < (0.3 if self.drawn.non_persistent == "bypass" else 0.9)
        order = Order(f"o{len(self.orders) + 1}", random.choice(("Ada", "Grace")), persistent)
        self.orders[order.name] = order
        return order

    def declare(self, worker: Worker) -> None:
        drawn, settings = self.drawn, self._settings()
        sources = [replace(one, read_ahead_allowed=ReadAheadAllowed.YES) if drawn.read_ahead else one for one in self.sources]
        if len(sources) == 1:
            worker.trigger(sources[0], **settings)(self._handler.function())
        else:
            worker.join(sources, drawn.source, "order", drawn.expires, **settings)(self._handler.function())

    def resolve(self, request: ResolverRequest) -> Status:
        world, order = self._world, self.orders[order_in(request.id)]
        world.reach("resolver", world.scheduler.current.process, order.name)
        if not world.calm:
            world.scheduler.sleep(world.random.choice((0, 0.05, 60)))
        return Status.IN_DOUBT if world.chance(0.3) else self.decide(order)

    def decide(self, order: Order) -> Status:
        """Decide an In Doubt order from the application's records, which do not show whether its outgoing messages arrived."""
        has_transaction = self.drawn.parameter == "transaction"
        booked = not self.outputs and any(run.committed if has_transaction else run.outcome == "returned" for run in order.runs)
        order.permits += not booked
        self._world.note("decides that", order.name, "is done" if booked else "is to be run")
        return Status.DUPLICATE if booked else Status.NEW

    def _settings(self) -> dict[str, Any]:
        """Turn the drawn values into the arguments of `Worker.trigger`."""
        drawn, world = vars(self.drawn), self._world
        settings = {name: value for name, value in drawn.items() if name in TriggerSettings.__annotations__}
        settings |= {
            "name": TRIGGER,
            "resolver": self.resolve if drawn["resolver"] else None,
            "monitor": (lambda: world.chance(0.5)) if drawn["monitor"] else None,
            "middleware": middleware_of(world, self.drawn, self.orders),
            "options": TriggerOptions(**{one.name: drawn[one.name] for one in fields(TriggerOptions) if one.name in drawn}),
        }
        settings |= {name: key for name, key in (("order_by", _customer), ("id_from", _order)) if drawn[name] == "function"}
        if drawn["retry"] == "Retry":
            settings["retry"] = Retry(3, on=(Exception,), first=0.05, factor=20)
        elif drawn["retry"] == "max_retries":
            settings |= {"retry": None, "max_retries": 1, "retry_interval": 8.0}
        if settings.pop("history") is False:
            settings["history"] = None
        return settings


def _customer(message: Message) -> str:
    return message.properties["customer"]


def _order(message: Message) -> str:
    return message.properties["order"]
