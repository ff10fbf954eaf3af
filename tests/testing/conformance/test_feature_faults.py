"""The checks of fields, selectors and capabilities detect faults. Each fault is injected into the embedded backend."""

import time
from copy import copy
from dataclasses import replace
from uuid import uuid4

import pytest

from jmsclient import UnsupportedFeatureError
from jmsclient.message import MessageKind
from jmsclient.testing.conformance import CHECKS, CheckContext, Harness, RecordingSink
from jmsclient.transport.administration import DestinationStatistics
from jmsclient.transport.registry import find_backend, parse_url
from jmsclient_embedded.transport import simulate_connection_loss
from tests.support.conformance import MalformedContent, send_content
from tests.support.embedded.shutdown import close_broker


class PlainHarness(Harness):
    has_client_id = True

    def __init__(self):
        self.url = f"embedded:{uuid4().hex}"

    def connect(self, listener):
        return find_backend("embedded").connect(parse_url(self.url, client_id=uuid4().hex), listener, deadline=None)

    def lose_link(self, transport):
        simulate_connection_loss(transport)

    def send_malformed(self, queue):
        send_content(self, queue, MalformedContent())


@pytest.fixture
def context():
    context = CheckContext(PlainHarness())
    yield context
    context.harness.wait_timeout = Harness.wait_timeout
    context.finish()
    close_broker(context.transport.broker)


def run(prefix, context):
    (check,) = [check for check in CHECKS if check.name.startswith(prefix)]
    check.run(context)


def wrap(patch, cls, name, wrapper):
    original = getattr(cls, name)
    patch.setattr(cls, name, lambda self, *arguments, **options: wrapper(original.__get__(self), *arguments, **options))


def arrives(name, change, when=lambda arrival: True):
    """Return a fault that changes an attribute of each arrival, or of its content if the name starts with a dot."""

    def delivered(original, batch):
        for arrival in filter(when, batch):
            arrival.content = copy(arrival.content)
            owner = arrival.content if name.startswith(".") else arrival
            setattr(owner, name.lstrip("."), change(getattr(owner, name.lstrip("."))))
        original(batch)

    return lambda patch, context: wrap(patch, RecordingSink, "delivered", delivered)


def in_session(name, wrapper):
    return lambda patch, context: wrap(patch, type(context.session), name, wrapper)


def opens(of_kind, **fields):
    return in_session(
        "open_receiver", lambda call, spec, *rest: call(replace(spec, **fields) if spec.kind == of_kind else spec, *rest)
    )


def sends(name, value):
    def send(original, messages, **options):
        for message in messages:
            setattr(message, name, value)
        return original(messages, **options)

    return lambda patch, context: wrap(patch, type(context.session.open_sender(context.queue, None)), "send", send)


def declares(**fields):
    return lambda patch, context: patch.setattr(context.transport, "capabilities", replace(context.capabilities, **fields))


def in_milliseconds(seconds):
    return seconds and seconds * 1000


def refuse(*_):
    raise UnsupportedFeatureError("no selectors")


def ignore_undeclared_selector(patch, context):
    declares(selectors=False)(patch, context)
    opens("queue", selector=None)(patch, context)


def report_no_depth(patch, context):
    patch.setattr(type(context.transport.administration()), "statistics", lambda *_: DestinationStatistics())


def share_one_queue(patch, context):
    in_session("open_sender", lambda call, _, deadline: call(context.queue, deadline))(patch, context)
    opens("queue", destination=context.queue)(patch, context)


def count_all_queues(patch, context):
    in_session("open_sender", lambda call, _, deadline: call(context.queue, deadline))(patch, context)


def close_first_session_too(patch, context):
    close = context.session.close
    in_session("close", lambda call, deadline: (call(deadline), close(deadline)))(patch, context)


def drop_repeated_ids(patch, context):
    receipts = {}

    def send(original, messages, **options):
        if messages[0].message_id not in receipts:
            receipts[messages[0].message_id] = original(messages, **options)
        return receipts[messages[0].message_id]

    wrap(patch, type(context.session.open_sender(context.queue, None)), "send", send)


def drop_settlements(patch, context):
    patch.setattr(type(context.open_receiver()[0]), "settle", lambda *_: None)


def reset_count_at_release(patch, context):
    counts = iter([1, 2, 3, 1])
    arrives("delivery_count", lambda _: next(counts))(patch, context)


def serve_undeclared_topic_as_queue(patch, context):
    declares(topics=False)(patch, context)
    share_one_queue(patch, context)
    opens("topic", kind="queue")(patch, context)


HEADERS = ("destination", "priority", "correlation_id", "reply_to", "type", "timestamp", "expiration", "persistent", "message_id")
FAULTS = {
    "every_field": [
        *(arrives(f".{name}", lambda _: None) for name in (*HEADERS, "_properties")),
        *(arrives(name, in_milliseconds) for name in ("expires_at", ".expiration", ".timestamp")),
        *(arrives(name, lambda flag: not flag) for name in ("persistent", "count_derived", "handed_over")),
        arrives("expires_at", lambda at: at or 0),
        arrives("expires_at", lambda _: None, when=lambda arrival: arrival.delivery_count > 1),
        arrives("expires_at", lambda _: None, when=lambda arrival: arrival.settled),
        arrives("size", lambda _: 1),
        arrives("size", lambda size: size * 8),
        arrives("locked_until", lambda _: time.time() + 60),
        arrives(".priority", lambda priority: priority or 4),
    ],
    "empty_large": [
        arrives("._body", lambda body: body or None),
        arrives("._body", lambda body: body and body[:65536]),
        arrives(".kind", lambda kind: MessageKind.BYTES if kind is MessageKind.OBJECT else kind),
    ],
    "content_headers": [sends("wire", None)],
    "a_malformed": [lambda patch, context: patch.setattr(MalformedContent, "body", lambda self: "?")],
    "an_unreachable": [lambda patch, context: patch.setattr(PlainHarness, "connect_unreachable", PlainHarness.connect)],
    "a_send_reaches": [share_one_queue],
    "higher_priorities": [sends("priority", 4)],
    "a_delayed_message": [sends("delivery_time", None)],
    "a_receiver_applies": [opens("queue", selector=None), ignore_undeclared_selector, sends("type", "order")],
    "a_browser_applies": [opens("browse", selector=None)],
    "a_selector_finds": [opens("queue", selector=None)],
    "an_invalid_selector": [opens("queue", selector=None)],
    "a_subscription_applies": [opens(kind, selector=None) for kind in ("topic", "shared", "durable", "shared_durable")],
    "no_local": [opens("topic", no_local=False)],
    "a_durable_subscription": [opens("durable", kind="topic", name=None), in_session("unsubscribe", lambda *_: None)],
    "a_shared_durable": [opens("shared_durable", keep_existing=False)],
    "read_ahead_leaves": [opens("queue", pre_settled=True)],
    "a_group_goes": [declares(order_property="group")],
    "declared_inquiries": [declares(read_ahead_inquiry=True), report_no_depth, count_all_queues],
    "closing_leaves": [close_first_session_too],
    "a_copy_with": [drop_repeated_ids],
    "close_of_a_transport": [drop_settlements],
    "a_lost_link_is_told": [drop_settlements],
    "an_idle_connection": [lambda patch, context: patch.setattr(type(context.listener), "lost", lambda *_: None)],
    "retry_raises": [reset_count_at_release],
    "each_receiver_of_a_topic": [serve_undeclared_topic_as_queue],
    "a_rollback_applies": [in_session("rollback", lambda call, **_: call(redelivery_delay=3600, deadline=None))],
    "a_lost_link_rolls": [in_session("commit", lambda *_: None)],
}


@pytest.mark.slow
@pytest.mark.parametrize(("prefix", "number"), [(prefix, number) for prefix in FAULTS for number in range(len(FAULTS[prefix]))])
def test_injected_fault_fails_its_check(prefix, number, context):
    context.harness.wait_timeout = 0.5
    with pytest.MonkeyPatch.context() as patch:
        FAULTS[prefix][number](patch, context)
        with pytest.raises((AssertionError, pytest.fail.Exception)):
            run(prefix, context)


def test_refused_selector_fails_only_if_the_backend_declares_selectors(context, monkeypatch):
    in_session("open_receiver", refuse)(monkeypatch, context)
    with pytest.raises(UnsupportedFeatureError):
        run("a_receiver_applies", context)
    declares(selectors=False)(monkeypatch, context)
    run("a_receiver_applies", context)
    assert context.report_properties == [("not_applicable", "no selectors")]


def test_check_does_not_apply_without_its_hook(context):
    run("an_unreachable", context)
    assert context.report_properties == [("not_applicable", "needs Harness.connect_unreachable")]


def test_malformed_message_passes_on_the_embedded_broker(context):
    run("a_malformed", context)
    assert context.report_properties == []


@pytest.mark.parametrize("prefix", ["a_lost_link_rolls", "a_lost_link_is_told"])
def test_check_passes_if_the_broker_notices_a_lost_link_late(prefix, context, monkeypatch):
    broker, unnoticed = context.transport.broker, []

    def notice_and_wait(wait, sink, number):
        while unnoticed:
            broker.executor.call(unnoticed.pop())
        return wait(sink, number)

    wrap(monkeypatch, type(broker.lifecycle), "lose_session", lambda lose, session: unnoticed.append(lambda: lose(session)))
    wrap(monkeypatch, CheckContext, "wait_for_arrivals", notice_and_wait)
    run(prefix, context)
    assert (unnoticed, context.report_properties) == ([], [])
