"""The changes that a handler, middleware or resolver makes to a message end with that attempt."""

from contextlib import contextmanager

import pytest

from jmsclient import Message, MessageKind, Middleware, Retry, Status, Worker

pytestmark = pytest.mark.rule("TR-57")
RETRY = Retry(2, first=0.001)
ORIGINAL = ("17", "Ada", "request-1")


def fields_of(message):
    return message.body, message.properties.get("customer"), message.correlation_id


def change(message):
    message.clear_body()
    message.clear_properties()
    message.correlation_id = "changed"


def send(jms, queue="orders"):
    jms.send(queue, Message("17", properties={"customer": "Ada"}, correlation_id="request-1"))


@pytest.mark.parametrize("form", ["plain", "async", "transacted", "batch", "and", "xor", "middleware"])
def test_retries_and_dead_letter_have_the_delivered_message(jms, form):
    worker, seen = Worker(history="sqlite:history.db"), []

    def several(messages: list[Message]) -> None:
        for message in messages:
            seen.append(fields_of(message))
            change(message)
        raise ConnectionRefusedError

    def one(message: Message) -> None:
        several([message])

    async def awaited(message: Message) -> None:
        one(message)

    class Changing(Middleware):
        @contextmanager
        def around_handler(self, call):
            several(call.messages)
            yield

    handler = {"async": awaited, "batch": several, "and": several}.get(form, one)
    settings = {"transacted": {"transacted": True}, "batch": {"batch": 2}, "middleware": {"middleware": [Changing()]}}.get(form, {})
    if form in ("and", "xor"):
        worker.join(["orders", "payments"], form, "customer", name="t", retry=RETRY)(handler)
    else:
        worker.trigger("orders", retry=RETRY, **settings)(handler)
    jms.run(worker)
    queues = {"and": ["orders", "payments"], "batch": ["orders"] * 2}.get(form, ["orders"])
    for queue in queues:
        send(jms, queue)
    jms.settled()
    assert seen == [ORIGINAL] * 3 * len(queues)
    assert list(map(fields_of, jms.dead_letters)) == [ORIGINAL] * len(queues)


@pytest.mark.parametrize("kind", [MessageKind.MAP, None])
def test_change_to_a_body_parameter_ends_with_the_attempt(jms, kind):
    worker, seen = Worker(history="memory:"), []

    @worker.trigger("orders", retry=RETRY)
    def book(order: dict) -> None:
        seen.append(order.pop("euros"))
        raise ConnectionRefusedError

    jms.run(worker)
    jms.send("orders", Message({"euros": 17}, kind=kind))
    jms.settled()
    assert (seen, jms.dead_letters[0].body) == ([17] * 3, {"euros": 17})


@pytest.mark.parametrize("status", [Status.NEW, Status.IN_DOUBT])
def test_change_by_a_resolver_reaches_neither_handler_nor_dead_letter(jms, status):
    worker, seen = Worker(history=None), []

    @worker.trigger("orders", on_error="redeliver", resolver=lambda request: change(request.message) or status)
    def book(message: Message) -> None:
        if not message.redelivered:
            raise ValueError
        seen.append(message)

    jms.run(worker)
    send(jms)
    jms.settled()
    assert list(map(fields_of, [*seen, *jms.dead_letters])) == [ORIGINAL]


@pytest.mark.parametrize("kind", ["and", "xor", "or"])
def test_join_handler_sees_the_change_by_middleware_once_per_attempt(jms, kind):
    class Cents(Middleware):
        @contextmanager
        def around_handler(self, call):
            for message in call.messages:
                euros = message.body
                message.clear_body()
                message.body = euros + "00"
            yield

    def several(amounts: list[str]) -> None:
        seen.extend(amounts)
        raise ConnectionRefusedError

    def one(amount: str) -> None:
        several([amount])

    worker, seen = Worker(history="sqlite:history.db", middleware=[Cents()]), []
    worker.join(["orders", "payments"], kind, "customer", name="t", retry=RETRY)(several if kind == "and" else one)
    jms.run(worker)
    queues = ["orders", "payments"] if kind == "and" else ["orders"]
    for queue in queues:
        send(jms, queue)
    jms.settled()
    assert seen == ["1700"] * 3 * len(queues)
    assert list(map(fields_of, jms.dead_letters)) == [ORIGINAL] * len(queues)
