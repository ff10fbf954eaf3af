"""Makes a trigger's sends fail or stay unconfirmed."""

import pytest
from click.testing import CliRunner

from jmsclient import Delivery, Message, Worker, errors
from jmsclient.cli.in_doubt import in_doubt
from jmsclient.errors import SendError
from jmsclient.history import open_history
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.trigger.pipeline import parked
from jmsclient.trigger.state.parked_sends import outgoing_of

Q = "queue:///orders"


class Shop:
    """Builds workers whose handler sends each message's id to the queues listed in the message body.

    If `fault` is set, it is called before each send to a queue whose name starts with "bad", and may raise.
    """

    def __init__(self, backend, url, history):
        self.backend, self.url, self.history = backend, url, history
        self.ran, self.attempts, self.senders = [], [], set()
        self.fault = None

    def worker(self, kind="plain", **settings):
        def plain(delivery: Delivery):
            name = delivery.message.properties["uuid"]
            self.ran.append(name)
            for queue in delivery.message.body.split():
                delivery.send(queue, name, priority=7, time_to_live=600, properties={"tenant": "é"})

        async def awaiting(delivery: Delivery):
            plain(delivery)

        def batch(deliveries: list[Delivery]):
            for delivery in deliveries:
                plain(delivery)

        worker = Worker(self.backend.url, history=self.history)
        worker.trigger(Q, error_destination="DLQ", **{"batch": 2 if kind == "batch" else 1, **settings})(
            {"plain": plain, "async": awaiting, "batch": batch}[kind]
        )
        return worker

    def order(self, *bodies):
        self.backend.deliver(Q, [Message(body, properties={"uuid": f"m{n}", "key": n % 3}) for n, body in enumerate(bodies)])

    def bodies(self, queue):
        return [content.body() for content in self.backend.waiting(queue)]

    def completed(self):
        return self.history.statistics().get("completed", 0)

    def stored(self):
        return {
            parked_message.id: [(to.name, content.body()) for to, content in outgoing_of(parked_message)]
            for parked_message in self.history.in_doubt()
        }

    def cli(self, *arguments):
        return CliRunner().invoke(in_doubt, [*arguments, "--history", self.url])


@pytest.fixture
def shop(backend, tmp_path, monkeypatch):
    url, real = f"sqlite:{tmp_path / 'history.db'}", SenderCache.send

    def send(sender, destination, contents, deadline=None):
        fault = shop.fault
        shop.attempts.append([content.message_id for content in contents])
        shop.senders.add(sender)
        if fault and destination.name.startswith("bad"):
            fault(contents, lambda subset: real(sender, destination, subset))
        real(sender, destination, contents, deadline)

    monkeypatch.setattr(SenderCache, "send", send)
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.02)
    with open_history(url) as history:
        shop = Shop(backend, url, history)
        yield shop


def raising(error):
    def fault(contents, send):
        raise error

    return fault


def unconfirmed(contents, send):
    raise SendError("the connection broke", in_doubt=[content.message_id for content in contents])


FULL = raising(errors.ResourceAllocationError("full"))
