"""Every kind of body, property and header, through a forward, a dead letter, a saved file and a parked message."""

from jmsclient import Delivery, Message, MessageKind, Status
from jmsclient.transport.registry import parse_failover_urls, uses_java
from tests.acceptance.catalogue import scene
from tests.acceptance.stage import TIMEOUT, TRIGGER, NotApplicable, expect, wait_until

OBJECT_AS_BYTES = {f"{route} object: body was 'object', is 'serialised bytes'" for route in ("saved", "parked")}
"""The one difference that docs/howto/jms-providers.md allows. JMS can create an ObjectMessage only from a deserialised object."""
RARE_CHARACTERS = "\N{GRINNING FACE} \0 \U00020bb7 \N{REPLACEMENT CHARACTER}"
"""Java's modified UTF-8 has its own form of the first three. A client that misreads them puts the last in their place."""


def copies_by_route(stage, send, receive):
    """Yield the name of each route, and the samples that arrive by it."""

    def forward(message: Message, delivery: Delivery):
        delivery.send(stage.output, message, properties={"uuid": message.properties["uuid"]}, priority=message.priority)

    def fail(message: Message):
        raise ValueError("rejected")

    for route, handler, queue in [("forwarded", forward, stage.output), ("dead-lettered", fail, stage.failed)]:
        kinds = send()
        with stage.worker(handler, history=None):
            yield route, receive(queue, len(kinds))

    file = stage.folder / "saved.jsonl"
    printed = stage.cli("receive", stage.source, f"--count={len(send())}", f"--timeout={TIMEOUT}", "--format=json")
    file.write_text("\n".join(line for line in printed.splitlines() if line.startswith("{")))
    stage.cli("send", stage.output, str(file), "--saved")
    yield "saved", receive(stage.output, len(kinds))

    with stage.history() as history:
        for kind in kinds:  # a claim that expires makes the message In Doubt, as a crash would
            history.claim(TRIGGER, kind, source="uuid", lease=0.01)
        send()
        with stage.worker(fail):
            wait_until(lambda: stage.parked() == sorted(kinds), TIMEOUT, message=lambda: f"Parked only {stage.parked()}")
        for kind in kinds:
            history.decide(TRIGGER, kind, Status.NEW, by="operator")
    with stage.worker(forward):
        yield "parked", receive(stage.output, len(kinds))


def compare_copies(stage, send, receive):
    """Compare the copies with samples that passed through no worker, so that the provider's own conversions do not count."""
    kinds = send()
    originals, differences = receive(stage.source, len(kinds)), []
    for route, copies in copies_by_route(stage, send, receive):
        differences += [f"{route} {kind} is missing" for kind in kinds if kind not in copies]
        differences += [
            f"{route} {kind}: {name} was {originals[kind][name]!r:.60}, is {value!r:.60}"
            for kind, fields in copies.items()
            for name, value in fields.items()
            if value != originals[kind].get(name, value)  # a body of another kind has other fields
        ]
    assert set(differences) <= OBJECT_AS_BYTES, "\n".join(differences)
    return "a parked or saved ObjectMessage is sent as a BytesMessage" if differences else None


@scene
def java_messages_are_copied_whole(stage):
    urls = parse_failover_urls(stage.target.java_url or stage.url)
    if not uses_java(urls):
        raise NotApplicable("a Java client")
    from tests.acceptance.java_program import exposes_objects, java_program  # the other scenes run without JPype

    with java_program(urls.endpoints[0]) as java:
        hidden = None if exposes_objects(stage, java) else "object"
        note = compare_copies(stage, lambda: java.send_samples(stage.source, stage.output, without=hidden), java.receive)
    return "except an ObjectMessage, whose bytes the client hides" if hidden else note


@scene
def python_messages_are_copied_whole(stage):
    values = {"flag": True, "count": 2**40, "price": 0.1, "city": "Zürich", "review": RARE_CHARACTERS}
    bodies = {"text": "Grüße, 世界", "bytes": bytes(range(256)), "dict": values, "list": [1, "two"]}
    bodies["map"] = {RARE_CHARACTERS: RARE_CHARACTERS, "scanned": "\N{REPLACEMENT CHARACTER}"}
    headers = {"correlation_id": "request-17", "type": "order", "priority": 7, "reply_to": stage.output}

    def send():
        for kind, body in bodies.items():
            options = {"kind": MessageKind.MAP} if kind == "map" else {}
            stage.connection.send(stage.source, body, properties={"uuid": kind, **values}, **headers, **options)
        return list(bodies)

    def fields(message):
        attributes = {name: getattr(message, name) for name in ("kind", "body", "content_type", "persistent", *headers)}
        return attributes | {name: repr(message.properties.get(name)) for name in values}

    def receive(queue, count):
        messages = {message.properties["uuid"]: message for message in stage.receive(queue, count)}
        expect("property", messages["map"].properties["review"], RARE_CHARACTERS)
        expect("map", messages["map"].body, bodies["map"])
        return {kind: fields(message) for kind, message in messages.items()}

    compare_copies(stage, send, receive)
