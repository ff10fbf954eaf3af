"""The simulated application: a trigger with random settings, its resolver and monitor, and the orders that it processes."""

from __future__ import annotations

import json
from dataclasses import fields, replace
from typing import Any

from jmsclient import Message, Queue, ResolverRequest, Retry, Status, Topic, TransientError, TriggerOptions, Worker
from jmsclient.destination import ReadAheadAllowed, ReadAheadClosePolicy
from jmsclient.worker.definition import TriggerSettings
from tests.scenarios.simulation.handler import OUTPUTS, Handler
from tests.scenarios.simulation.middleware import middleware_of
from tests.scenarios.simulation.orders import Order, order_in
from tests.scenarios.simulation.responder import Responder
from tests.scenarios.simulation.settings import FEATURES, draw_settings
from tests.scenarios.simulation.stream import EVENTS
from tests.scenarios.simulation.world import World

TRIGGER = "book"
ORDERS, PAYMENTS, DEAD_LETTERS = map(Queue, ("orders", "payments", "DLQ"))


class Application:
    def __init__(self, world: World) -> None:
        self._world = world
        self.config = config = draw_settings(world)
        self.orders: dict[str, Order] = {}
        self.sources = {"queue": [ORDERS], "topic": [Topic("news")]}.get(config.source, [ORDERS, PAYMENTS])
        if config.subscription:
            self.sources = [EVENTS if config.stream else Topic("news"), *self.sources[1:]]
        self.outputs = OUTPUTS[: config.outputs]
        self.dead_letters = Queue(config.error_destination) if config.error_destination else DEAD_LETTERS
        self._handler = Handler(world, config, self.orders)
        self.responder = Responder(world, config)
        self.runs = self._handler.runs
        self.provider = self._handler.provider

    def __str__(self) -> str:
        default = {name: value for name, (_, value, _) in FEATURES.items()}
        return " ".join(f"{name}={value}" for name, value in vars(self.config).items() if value != default.get(name, ...))

    def new_order(self) -> Order:
        random = self._world.random
        persistent = random.random() < (0.3 if self.config.non_persistent != "check" else 0.9)
        order = Order(f"o{len(self.orders) + 1}", random.choice(("Ada", "Grace")), persistent)
        self.orders[order.name] = order
        return order

    def declare(self, worker: Worker) -> None:
        config, settings = self.config, self._settings()
        read_ahead = {
            "read_ahead_allowed": ReadAheadAllowed.YES,
            "read_ahead_close_policy": ReadAheadClosePolicy[config.close_policy],
        }
        sources = [replace(source, **read_ahead) if config.read_ahead else source for source in self.sources]
        if len(sources) == 1:
            worker.trigger(sources[0], **settings)(self._handler.function())
        else:
            worker.join(sources, config.source, "order", config.expires, **settings)(self._handler.function())

    def resolve(self, request: ResolverRequest) -> Status:
        world, order = self._world, self.orders[request.message.text if request.source == "JMSMessageID" else order_in(request.id)]
        world.fault_point("resolver", world.scheduler.current.process, order.name)
        if not world.faults_stopped:
            world.scheduler.sleep(world.random.choice((0, 0.05, 60)))
        if world.chance(0.3):
            order.permits += self.config.in_doubt == "run"
            return Status.IN_DOUBT
        return self.decide(order)

    def decide(self, order: Order) -> Status:
        """Decide an In Doubt order from the application's records, which do not show whether its outgoing messages arrived."""
        has_transaction = self.config.parameter == "transaction"
        booked = not self.outputs and any(run.committed if has_transaction else run.outcome == "returned" for run in order.runs)
        order.permits += not booked
        self._world.log("decides that", order.name, "is done" if booked else "is to be run")
        return Status.DUPLICATE if booked else Status.NEW

    def _settings(self) -> dict[str, Any]:
        """Turn the drawn values into the arguments of `Worker.trigger`."""
        config, world = vars(self.config), self._world
        settings = {name: value for name, value in config.items() if name in TriggerSettings.__annotations__}
        settings |= {
            "name": TRIGGER,
            "resolver": self.resolve if config["resolver"] else None,
            "on_duplicate": self.responder.function() if config["on_duplicate"] else None,
            "monitor": (lambda: world.chance(0.5)) if config["monitor"] else None,
            "middleware": middleware_of(world, self.config, self.orders),
            "options": TriggerOptions(
                **{field.name: config[field.name] for field in fields(TriggerOptions) if field.name in config}
            ),
        }
        settings |= {name: key for name, key in (("order_by", _customer), ("id_from", _order)) if config[name] == "function"}
        if config["decode"]:  # key expressions then find their values only in the decoded body
            settings["decode"] = _properties_as_json
            for name in ("order_by", "id_from"):
                if isinstance(settings[name], str):
                    settings[name] = settings[name].replace("properties.", "body.")
        if config["retry"] == "Retry":
            settings["retry"] = Retry(3, on=(Exception,), first=0.05, factor=20)
        elif config["retry"] == "slow":
            settings["retry"] = Retry(1, on=(TransientError,), first=8.0, factor=1)
        if config["ordered"] and not config["asks_for_order"]:  # each host keeps only its own order
            del settings["ordered"]
            settings |= {"ordered": False} if config["order_by"] else {}
        if settings.pop("history") is False:
            settings["history"] = None
        return settings


def _properties_as_json(message: Message) -> str:
    return json.dumps(dict(message.properties))


def _customer(message: Message) -> str:
    return message.properties["customer"]


def _order(message: Message) -> str:
    return message.properties["order"]
