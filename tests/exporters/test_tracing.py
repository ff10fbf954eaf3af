"""Spans of sends and handlers, as OpenTelemetry's own SDK records them (TR-74)."""

from __future__ import annotations

import asyncio
import queue
import secrets
import threading
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest
from opentelemetry import baggage, context, propagate
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider
from opentelemetry.trace import SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from jmsclient import AcknowledgeMode, Delivery, Message, Retry, Session, Worker, aio, connect
from jmsclient.errors import DestinationPausedError, IllegalStateError
from jmsclient.exporters.tracing import SETTLEMENTS, OpenTelemetryTracing
from jmsclient.testing import Jms, ScriptedBackend
from jmsclient.transport.contract import Verb

FOREIGN_TRACEPARENT = f"00-{7:032x}-{9:016x}-01"


class Spans(SpanProcessor):
    """Collects finished spans. Indexing with a name returns the spans of that name."""

    def __init__(self, system: str | None = None) -> None:
        self.ended: list[ReadableSpan] = []
        provider = TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(self)
        self.start_span = provider.get_tracer("test").start_as_current_span
        self.tracing = OpenTelemetryTracing(system=system, tracer_provider=provider)

    def on_end(self, span: ReadableSpan) -> None:
        self.ended.append(span)

    def __getitem__(self, name: str) -> list[Any]:
        return [span for span in self.ended if span.name == name]


@pytest.fixture
def spans() -> Iterator[Spans]:
    spans = Spans()
    spans.tracing.start()
    yield spans
    spans.tracing.stop()


@pytest.fixture
def session(jms: Jms) -> Iterator[Session]:
    with connect(jms.url) as connection:
        yield connection.create_session()


def linked_span_ids(span: ReadableSpan) -> list[int]:
    return [link.context.span_id for link in span.links]


@pytest.mark.rule("TR-74")
@pytest.mark.parametrize("settings", [{}, {"concurrency": 3}, {"transacted": True}], ids=str)
@pytest.mark.parametrize("is_async", [False, True])
def test_trace_covers_sender_handler_and_outgoing_messages(
    jms: Jms, session: Session, spans: Spans, settings: dict[str, Any], is_async: bool
) -> None:
    def book(delivery: Delivery) -> None:
        with spans.start_span("query"):
            delivery.send("invoices", baggage.get_baggage("tenant"))

    async def book_async(delivery: Delivery) -> None:
        book(delivery)

    worker = Worker()
    worker.trigger("orders", name="book", **settings)(book_async if is_async else book)
    jms.run(worker)
    token = context.attach(baggage.set_baggage("tenant", "acme"))
    with spans.start_span("request"):
        message_id = session.create_producer("orders").send("tea", correlation_id="c-1")
    context.detach(token)
    (invoice,) = jms.sent("invoices")
    (request,), (send,), (process,), (query,), (onward,) = (
        spans[name] for name in ("request", "send orders", "process orders", "query", "send invoices")
    )
    for parent, child in ((request, send), (send, process), (process, query), (process, onward)):
        assert child.parent.span_id == parent.context.span_id
    assert (send.kind, process.kind, linked_span_ids(process)) == (SpanKind.PRODUCER, SpanKind.CONSUMER, [send.context.span_id])
    assert f"{request.context.trace_id:032x}-{onward.context.span_id:016x}" in invoice.properties["traceparent"]
    assert (invoice.body, send.attributes["messaging.message.id"]) == ("acme", message_id)
    assert dict(process.attributes) == {
        "messaging.system": "jms",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "orders",
        "messaging.message.id": message_id,
        "messaging.message.conversation_id": "c-1",
        "jmsclient.trigger": "book",
        "jmsclient.attempt": 1,
        "jmsclient.delivery_count": 1,
    }


@pytest.mark.rule("TR-74")
def test_send_many_creates_one_span_that_batch_spans_link_to(jms: Jms, session: Session, spans: Spans) -> None:
    worker = Worker()

    @worker.trigger("orders", batch=50)
    def book(bodies: list[str]) -> None: ...

    session.create_producer("orders").send_many(["tea"] * 300)
    jms.run(worker)
    jms.settled()
    (send,) = spans["send orders"]
    assert send.attributes["messaging.batch.message_count"] == 300
    assert [span_id for span in spans["process orders"] for span_id in linked_span_ids(span)] == [send.context.span_id] * 300
    largest = max(spans["process orders"], key=lambda span: len(span.links))
    assert (largest.parent, largest.attributes["messaging.batch.message_count"]) == (None, len(largest.links))


@pytest.mark.rule("TR-74")
def test_each_attempt_has_span_and_dead_letter_keeps_trace(jms: Jms, session: Session, spans: Spans) -> None:
    worker = Worker()

    @worker.trigger("orders", retry=Retry(1, first=0.001))
    def book(body: str) -> None:
        raise ConnectionRefusedError("no database")

    jms.run(worker)
    jms.send("orders", "tea", properties={"traceparent": FOREIGN_TRACEPARENT})
    session.create_producer("again").send(jms.dead_letters[0])
    assert [
        (span.parent.span_id, span.attributes["jmsclient.attempt"], span.attributes["error.type"], span.status.status_code)
        for span in spans["process orders"]
    ] == [(9, attempt, "ConnectionRefusedError", StatusCode.ERROR) for attempt in (1, 2)]
    assert (jms.receive("again").properties["traceparent"], linked_span_ids(spans["send again"][0])) == (FOREIGN_TRACEPARENT, [9])


def test_message_without_valid_context_starts_new_trace(jms: Jms, spans: Spans) -> None:
    worker = Worker()

    @worker.trigger("orders")
    async def book() -> None: ...

    async def application() -> None:
        with spans.start_span("start"):
            async with worker:
                for value in (None, 7, "", "00-\n" * 1000):
                    jms.send("orders", properties={"traceparent": value})
                await asyncio.to_thread(jms.settled)

    jms.isolate(worker)
    asyncio.run(application())
    assert [(span.parent, linked_span_ids(span), span.status.is_ok) for span in spans["process orders"]] == [(None, [], True)] * 4


@pytest.mark.rule("TR-74")
def test_context_is_injected_into_sent_copy_only_while_tracing(jms: Jms, session: Session, spans: Spans) -> None:
    producer, message = session.create_producer("orders"), Message("tea", properties={"baggage": "two suitcases"})
    token = context.attach(baggage.set_baggage("tenant", "acme"))
    producer.send(message)
    context.detach(token)
    spans.tracing.stop()
    producer.send(message)
    assert ["traceparent" in message.properties for message in jms.messages("orders")] == [True, False]
    assert jms.receive("orders").properties["baggage"] == "two suitcases"


def test_failed_send_span_has_error_and_omits_temporary_queue_name(session: Session, spans: Spans) -> None:
    producer = session.create_producer(session.create_temporary_queue())
    producer.close()
    with pytest.raises(IllegalStateError):
        producer.send("tea")
    assert spans["send"][0].attributes["error.type"] == "jmsclient.errors.IllegalStateError"


def test_hyphens_in_propagator_header_names_are_escaped(
    jms: Jms, session: Session, spans: Spans, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Hyphenated(TraceContextTextMapPropagator):
        _TRACEPARENT_HEADER_NAME = "trace-id"

    monkeypatch.setattr(propagate, "get_global_textmap", Hyphenated)
    worker = Worker()
    worker.trigger("orders")(lambda: None)
    jms.run(worker)
    session.create_producer("orders").send("tea")
    assert "trace__dash__id" in jms.sent("orders")[0].properties
    assert linked_span_ids(spans["process orders"][0]) == [spans["send orders"][0].context.span_id]


@pytest.mark.rule("TR-74")
@pytest.mark.parametrize("broken", ["sdk.trace.Tracer.start_span", "sdk.trace.Span.end", "propagate.get_global_textmap"])
def test_tracing_failure_is_logged_once_and_messages_still_flow(
    jms: Jms, session: Session, spans: Spans, broken: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"opentelemetry.{broken}", None)
    worker = Worker()

    @worker.trigger("orders")
    def book(body: str, delivery: Delivery) -> None:
        delivery.send("invoices", body)

    jms.run(worker)
    session.create_producer("orders").send("tea")
    assert ([message.body for message in jms.sent("invoices")], jms.dead_letters) == (["tea"], [])
    assert caplog.text.count("tracing failed") == 1


@pytest.mark.rule("TR-74")
def test_concurrent_async_sends_each_get_their_own_span(spans: Spans) -> None:
    async def request(producer: aio.MessageProducer, body: str) -> None:
        with spans.start_span(body):
            await (producer.send_many([body]) if body == "many" else producer.send(body))

    async def application() -> None:
        async with aio.connect(backend.url) as connection:
            producer = await (await connection.create_session()).create_producer("orders")
            await asyncio.gather(*(request(producer, body) for body in ("one", "two", "many")))
            producer.send("cancelled").cancel()
            backend.refuse_sends(DestinationPausedError("paused"))
            with pytest.raises(DestinationPausedError):
                await producer.send("refused")

    with ScriptedBackend() as backend:
        asyncio.run(application())
    traces = {message.body(): int(message.properties()["traceparent"].split("-")[1], 16) for message in backend.waiting("orders")}
    assert traces == {body: spans[body][0].context.trace_id for body in ("one", "two", "many")}
    errors = [span.attributes.get("error.type", "").rpartition(".")[2] for span in spans["send orders"]]
    assert errors == ["", "", "", "CancelledError", "DestinationPausedError"]


@pytest.mark.rule("TR-74")
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL])
@pytest.mark.parametrize("is_async", [False, True])
def test_each_receive_and_acknowledge_creates_span(jms: Jms, spans: Spans, mode: AcknowledgeMode, is_async: bool) -> None:
    def receive() -> None:
        with connect(jms.url) as connection:
            consumer = connection.create_session(mode).create_consumer("orders")
            loop = iter(consumer)
            *_, last = consumer.receive(30), consumer.receive_body(str, 30), next(loop), next(loop)
            last.acknowledge()
            assert consumer.receive_no_wait() is None

    async def receive_async() -> None:
        async with aio.connect(jms.url) as connection:
            consumer = await (await connection.create_session(mode)).create_consumer("orders")
            loop = aiter(consumer)
            *_, last = await consumer.receive(30), await consumer.receive_body(str, 30), await anext(loop), await anext(loop)
            await last.acknowledge()

    for _ in range(4):
        jms.send("orders", "tea", properties={"traceparent": FOREIGN_TRACEPARENT})
    with spans.start_span("poll") as poll:
        asyncio.run(receive_async()) if is_async else receive()
    assert [(span.parent, linked_span_ids(span)) for span in spans["receive orders"]] == [(poll.get_span_context(), [9])] * 4
    assert [linked_span_ids(span) for span in spans["ack orders"]] == {"AUTO": [], "CLIENT": [[9] * 4], "INDIVIDUAL": [[9]]}[
        mode.name
    ]


@pytest.mark.rule("RA-22")
def test_interrupt_in_receive_span_loses_no_message(jms: Jms, session: Session, spans: Spans) -> None:
    jms.send("orders", "tea")
    consumer = session.create_consumer("orders")
    with patch.object(spans, "on_end", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        consumer.receive(30)
    assert consumer.receive_body(str, 30) == "tea"


@pytest.mark.rule("TR-74")
def test_listener_runs_in_its_senders_trace(jms: Jms, session: Session, spans: Spans) -> None:
    done = threading.Event()

    def listener(message: Message) -> None:
        with spans.start_span("query"):
            if message.delivery_count == 1:
                raise KeyError("price")
        session.recover() if message.delivery_count == 2 else done.set()

    jms.send("orders", "tea", properties={"traceparent": FOREIGN_TRACEPARENT})
    with session.create_consumer("orders") as consumer:
        consumer.listener = listener
        assert done.wait(30)
    calls = spans["process orders"]
    assert [(span.parent.span_id, span.attributes.get("error.type")) for span in calls] == [(9, "KeyError"), (9, None), (9, None)]
    assert [span.parent for span in spans["query"]] == [span.context for span in calls]
    assert (len(spans["release orders"]), spans["receive orders"]) == (1, [])


@pytest.mark.rule("TR-74")
def test_trigger_settlements_create_spans(jms: Jms, spans: Spans) -> None:
    worker = Worker()

    @worker.trigger("orders", on_error="redeliver")
    def book(message: Message) -> None:
        if not message.redelivered:
            raise KeyError("price")

    jms.run(worker)
    jms.send("orders", "tea", properties={"traceparent": FOREIGN_TRACEPARENT})
    assert len(jms.dead_letters) == 1  # without a history, the redelivery is In Doubt
    settlements = [span for span in spans.ended if span.attributes["messaging.operation.type"] == "settle"]
    assert [(span.name, span.parent.span_id) for span in settlements] == [("release orders", 9), ("ack orders", 9)]


@pytest.mark.rule("TR-74")
def test_explicit_system_name_overrides_broker_name(session: Session, request: pytest.FixtureRequest) -> None:
    spans = Spans("servicebus")
    spans.tracing.start()
    request.addfinalizer(spans.tracing.stop)
    session.create_producer("orders").send("tea")
    assert [span.attributes["messaging.system"] for span in spans["send orders"]] == ["servicebus"]


@pytest.mark.rule("TR-74")
@pytest.mark.parametrize("verb", Verb)
def test_every_settlement_maps_to_conventional_operation_name(verb: Verb) -> None:
    assert SETTLEMENTS[verb] in ("ack", "release", "reject")


@pytest.mark.rule("TR-74")
@pytest.mark.real
def test_trace_context_propagates_through_artemis(artemis_url: str, spans: Spans) -> None:
    worker, name = Worker(artemis_url), f"traced-{secrets.token_hex(4)}"
    handled: queue.SimpleQueue[None] = queue.SimpleQueue()
    worker.trigger(name, concurrency=4)(lambda: handled.put(None))
    with worker, connect(artemis_url) as connection:
        producer = connection.create_session().create_producer(name)
        for _ in [producer.send("tea"), *producer.send_many(["tea"] * 600)]:
            handled.get(timeout=30)
    single, many = (span.context.span_id for span in spans[f"send {name}"])
    assert sorted(span.parent.span_id for span in spans[f"process {name}"]) == sorted([single] + [many] * 600)
    servers = {tuple(map(span.attributes.get, ("messaging.system", "server.address", "server.port"))) for span in spans.ended}
    assert servers == {("activemq", urlsplit(artemis_url).hostname, urlsplit(artemis_url).port)}
