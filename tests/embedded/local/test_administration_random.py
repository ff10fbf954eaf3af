"""Runs ten thousand administration calls with random arguments, mixed with traffic (IF-7, IF-8, IF-35, T17).

A call may raise only documented errors, a rejected call must change nothing, and the invariants must hold after each call.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from jmsclient.destination import Queue, Topic
from jmsclient.errors import (
    ConfigurationError,
    DestinationPausedError,
    IllegalStateError,
    InvalidDestinationError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.options import DefaultReadAhead
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Outcome, ReceiverSpec, Verb
from jmsclient_embedded.broker.core import Broker
from tests.support.embedded.client import Client, RecordingSink, content, mark_handed_over
from tests.support.embedded.invariants import check
from tests.support.embedded.shutdown import close_broker

pytestmark = pytest.mark.slow

CALLS = 50
"""The number of steps in one example."""
DOCUMENTED_ERRORS = (ConfigurationError, IllegalStateError, UnsupportedFeatureError, DestinationPausedError)
TRAFFIC_ERRORS = (
    DestinationPausedError,
    IllegalStateError,
    InvalidDestinationError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
)
"""The errors that sends and receives may raise after arbitrary administration calls."""

INVALID = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.sampled_from([-2, -1, 0, 1, 9, 10, 2**31, 2**63, 2**64, 10**400, -(10**400)]),
    st.floats(),
    st.text(),
    st.text(st.characters(categories=["Cs", "Cc", "Zs", "So"]), max_size=4),
    st.binary(max_size=4),
    st.lists(st.text(max_size=3), max_size=3),
    st.dictionaries(st.text(max_size=2), st.integers(), max_size=2),
    st.sampled_from([object(), Queue, len, ACCEPT, Verb.RETRY, {1}, (1, "a"), 1j, float("nan"), float("inf")]),
)
NAMES = ["q", "other", "DLQ", "t", "new", "queue:///q", "topic:///t", "topic:///new"]
WRONG_NAMES = ["queue:///%00", "queue://q?x=1", "q\x1ft", "  ", "", "\ud800", "jmsclient-temporary-1", "commit-1"]


def mostly_valid(*valid: Any, invalid: Any = INVALID) -> Any:
    """Return a strategy that draws a valid value, or an invalid value one time in eight."""
    return st.integers(0, 7).flatmap(lambda roll: st.sampled_from(valid) if roll else invalid)


DESTINATION = mostly_valid(
    "q", "q", "other", *NAMES, Queue("q"), Topic("t"), Queue("gone"), invalid=st.sampled_from(WRONG_NAMES) | INVALID
)
SELECTOR = mostly_valid(None, None, "colour = 'red'", "JMSPriority > 4", "colour = ", "1 / 0 = 1", "x LIKE 'a' ESCAPE 'b'")
IDS = mostly_valid(None, ["ID:1"], ["ID:2", "nothing"], ("ID:1", "ID:2", "ID:3"), [])
STATES = mostly_valid(None, "visible", "receive", "receive+transaction", "delayed", "gone", "no")
OUTCOME = mostly_valid(
    *("retry", "release", "accept", "dead_letter", "retry_elsewhere", ACCEPT, RELEASE, RETRY),
    invalid=st.builds(
        Outcome,
        verb=st.sampled_from([*Verb, "retry", None]),
        delay=mostly_valid(0.0, 1, -1.0),
        reason=mostly_valid(None, "why"),
        properties=mostly_valid({}, {"a": 1}, {"a": object()}, {1: "a"}, {"a b": 1}),
    )
    | INVALID,
)
OWNER = mostly_valid("ID:1", "ID:2", "ID:3", "session-1", "consumer-3", "consumer-4", "")
NUMBER = mostly_valid(-1, 0, 1, 2, 5, 100)
SECONDS = mostly_valid(-1.0, 0.0, 0.5, 3600)
OPTIONAL_BOOL = mostly_valid(None, False, True)
QUEUE_SETTINGS = {
    "bytes_maximum": NUMBER,
    "messages_maximum": NUMBER,
    "quota": mostly_valid(None, "room", "room", "missing"),
    "bytes_threshold_high": NUMBER,
    "bytes_threshold_low": NUMBER,
    "messages_threshold_high": NUMBER,
    "messages_threshold_low": NUMBER,
    "redelivery_delay": SECONDS,
    "redelivery_multiplier": mostly_valid(1, 1.0, 2.0, 10**400),
    "redelivery_delay_maximum": mostly_valid(None, 0.0, 5),
    "redelivery_limit": mostly_valid(-1, 0, 1),
    "error_destination": mostly_valid(None, *NAMES, invalid=st.sampled_from(WRONG_NAMES) | INVALID),
    "expiration_policy": mostly_valid("discard", "log", "redirect"),
    "time_to_deliver_override": SECONDS,
    "time_to_live_override": SECONDS,
    "priority_override": mostly_valid(-1, 0, 9),
    "delivery_mode_override": mostly_valid(None, "persistent", "non_persistent"),
    "unit_of_order": mostly_valid(None, "colour"),
    "production_paused_at_startup": OPTIONAL_BOOL,
    "insertion_paused_at_startup": OPTIONAL_BOOL,
    "consumption_paused_at_startup": OPTIONAL_BOOL,
    "default_read_ahead": mostly_valid("no", "yes", "YES", "disabled", DefaultReadAhead.YES),
}
ONLY_QUEUES = ("bytes_threshold", "messages_threshold", "unit_of_order", "paused_at_startup")
TOPIC_SETTINGS = {name: strategy for name, strategy in QUEUE_SETTINGS.items() if not any(word in name for word in ONLY_QUEUES)}
FEW = {"max_size": 3}


def some_keywords(options: dict[str, Any]) -> Any:
    """Return a strategy that draws up to three keyword arguments from `options`."""
    if not options:
        return st.just({})
    return st.lists(st.sampled_from(sorted(options)), max_size=3, unique=True).flatmap(
        lambda names: st.fixed_dictionaries({name: options[name] for name in names})
    )


def calls_of(name: str, *arguments: Any, **keywords: Any) -> Any:
    return st.tuples(st.just(name), st.tuples(*arguments), some_keywords(keywords))


PAUSING = [f"{action}_{pause}" for action in ("pause", "resume") for pause in ("production", "insertion", "consumption")]
CALL = st.one_of(
    calls_of("destinations"),
    calls_of("statistics", DESTINATION),
    calls_of("reset_statistics", DESTINATION),
    calls_of("messages", DESTINATION, SELECTOR, STATES),
    st.tuples(st.sampled_from(PAUSING), st.tuples(DESTINATION | st.none()), st.just({})),
    st.tuples(st.sampled_from(PAUSING[3:]), st.tuples(mostly_valid(None, "q", "other", "t")), st.just({})),
    calls_of("move", DESTINATION, DESTINATION, SELECTOR, message_ids=IDS),
    calls_of("move", st.just("q"), st.just("other"), SELECTOR, message_ids=IDS),
    calls_of("pause_consumption", st.just("q")),
    calls_of("delete", DESTINATION, SELECTOR, message_ids=IDS),
    calls_of("drain", DESTINATION),
    calls_of("recover_stuck", OWNER, OUTCOME),
    calls_of("recover_stuck", st.just("ID:1"), OUTCOME),
    calls_of("create_queue", mostly_valid(*NAMES, invalid=INVALID), **QUEUE_SETTINGS),
    calls_of("create_queue", st.sampled_from(["q", "other", "new"]), **QUEUE_SETTINGS),
    calls_of("create_topic", mostly_valid(*NAMES, invalid=INVALID), **TOPIC_SETTINGS),
    calls_of("create_topic", st.just("t"), **TOPIC_SETTINGS),
    calls_of(
        "create_quota",
        mostly_valid("room"),
        bytes_maximum=NUMBER,
        messages_maximum=NUMBER,
        policy=mostly_valid("fifo", "preemptive"),
    ),
    calls_of("delete_destination", DESTINATION),
)
TRAFFIC = st.tuples(st.just(""), st.lists(st.tuples(st.integers(0, 10), st.integers(0, 3)), min_size=3, max_size=6))


class RandomTraffic:
    """Sends and receives that leave messages in many different states between the administration calls."""

    def __init__(self, url: str) -> None:
        self.client = Client(url)
        self.transacted = self.client.transport.open_session(transacted=True, deadline=None)
        self.number = 0
        self.client.admin.create_quota("room", messages_maximum=5)
        self.client.admin.create_queue("q")
        self.client.admin.create_queue("other", quota="room", redelivery_limit=1)
        self.client.admin.create_topic("t")
        self.receivers: list[tuple[Any, RecordingSink]] = []

    def step(self, parts: list[tuple[int, int]]) -> None:
        for action, number in parts:
            try:
                self._step(action, number)
            except TRAFFIC_ERRORS:
                pass  # an earlier administration call made this step invalid

    def _step(self, action: int, number: int) -> None:
        client = self.client
        self.number = self.number % 3 + 1
        message = content(
            "x" * number,
            message_id=f"ID:{self.number}",
            persistent=number > 1,
            priority=4 + number,
            properties={"colour": "red" if number else "blue"},
            expiration=None if number else client.broker.clock.wall() + 60.0,
            delivery_time=client.broker.clock.wall() + 60.0 if number == 3 else None,
        )
        destinations = (Queue("q"), Queue("q"), Topic("t"), Queue("other"))
        if action < 3:
            session = self.transacted if action == 2 else client.session
            sender = session.open_sender(destinations[number], None)
            sender.send([message], room_deadline=client.broker.clock.monotonic(), confirm_timeout=10.0)
        elif action == 3:
            sink = RecordingSink()
            session = self.transacted if number == 3 else client.session
            destination = destinations[number]
            spec = ReceiverSpec(
                destination=destination,
                kind="topic" if isinstance(destination, Topic) else "queue",
                selector="colour = 'red'" if number == 1 else None,
            )
            receiver = session.open_receiver(spec, sink, None)
            receiver.request(number)
            self.receivers.append((receiver, sink))
        elif action == 9:
            kind = ("durable", "shared", "shared_durable", "durable")[number]
            sink = RecordingSink()
            spec = ReceiverSpec(
                destination=Topic("t"),
                kind=kind,  # type: ignore[arg-type]
                name=f"s{number % 2}",
                selector="colour = 'red'" if number == 3 else None,
            )
            receiver = (self.transacted if number == 2 else client.session).open_receiver(spec, sink, None)
            receiver.request(number)
            self.receivers.append((receiver, sink))
        elif action == 10:
            client.session.unsubscribe(f"s{number % 2}", None)
        elif action == 4 and self.receivers:
            receiver, sink = self.receivers[number % len(self.receivers)]
            unseen = [arrival for arrival in sink.arrivals if not (arrival.settled or arrival.handed_over)]
            mark_handed_over(receiver, unseen[:number])
        elif action == 5 and self.receivers:
            receiver, sink = self.receivers[number % len(self.receivers)]
            receiver.settle(sink.arrivals[-2:], (ACCEPT, RELEASE, RETRY, ACCEPT)[number])
        elif action == 6:
            self.transacted.commit(None) if number else self.transacted.rollback(redelivery_delay=1.0, deadline=None)
        elif action == 7 and self.receivers:
            receiver, _ = self.receivers.pop(0)
            receiver.close(None)
        elif action == 8 and number == 3:
            client.session.close(None)
            self.receivers = [pair for pair in self.receivers if pair[0]._session is self.transacted]
            client.session = client.transport.open_session(transacted=False, deadline=None)


def snapshot(broker: Broker) -> object:
    """Return a comparable snapshot of the broker's visible and internal state."""
    return broker.executor.call(lambda: _snapshot(broker))


def _snapshot(broker: Broker) -> object:
    catalogue, topics, dispatcher = broker.catalogue, broker.topics, broker.dispatcher
    queues = {}
    for name, dispatch_queue in dispatcher.queues.items():
        held = [entry for owner in dispatch_queue.queue.owners.values() for entry in owner.held.values()]
        messages = [
            (entry.sequence, entry.content.message_id, entry.state, entry.count, entry.priority)
            for entry in (*dispatch_queue.queue.unheld(), *held)
        ]
        owners = {number: list(owner.held) for number, owner in dispatch_queue.queue.owners.items()}
        flags = (dispatch_queue.flags.production, dispatch_queue.flags.insertion, dispatch_queue.flags.consumption)
        demand = sorted((consumer.owner.name, consumer.demand, consumer.has_demand) for consumer in dispatch_queue.consumers)
        consumers = (dispatch_queue.consumers_high, dispatch_queue.consumers_total)
        queues[name] = (
            messages,
            owners,
            flags,
            demand,
            consumers,
            dispatch_queue.settings,
            dispatch_queue.queue.statistics(),
            id(dispatch_queue.quota),
            dispatch_queue.is_plain,
        )
    quotas = {
        name: (quota.bytes_maximum, quota.messages_maximum, quota.policy, len(quota.members), len(quota.waiting))
        for name, quota in catalogue.quotas.items()
    }
    routes = {
        name: (
            topic.settings,
            topic.flags.production,
            topic.flags.insertion,
            topic.flags.consumption,
            id(topic.quota),
            list(topic.subscriptions),
        )
        for name, topic in topics.topics.items()
    }
    server = (dispatcher.broker_pauses.production, dispatcher.broker_pauses.insertion, dispatcher.broker_pauses.consumption)
    return (queues, quotas, routes, server, list(topics.subscriptions), list(catalogue.temporary), list(dispatcher.owners))


def check_call(traffic: RandomTraffic, name: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> None:
    broker = traffic.client.broker
    traffic.client.broker.flush(None)
    before = snapshot(broker)
    call: Callable[..., object] = getattr(traffic.client.admin, name)
    description = f"{name}{arguments!r} {keywords!r}"
    error: Exception | None = None
    try:
        call(*arguments, **keywords)
    except Exception as raised:
        error = raised
    if error is not None:
        assert isinstance(error, DOCUMENTED_ERRORS), f"{description} raised {error!r}, which is not documented"
        assert str(error), f"{description} raised an error without a text"
        assert snapshot(broker) == before, f"{description} raised {error!r} and changed something"
    check(broker)


def run(url: str, steps: list[Any]) -> None:
    traffic = RandomTraffic(url)
    try:
        for name, *rest in steps:
            if name:
                check_call(traffic, name, *rest)
            else:
                traffic.step(*rest)
                check(traffic.client.broker)
        traffic.transacted.close(None)
        traffic.client.session.close(None)
        check(traffic.client.broker)
    finally:
        close_broker(traffic.client.broker)


PROFILE = settings(suppress_health_check=list(HealthCheck))
STEPS = st.lists(st.integers(0, 4).flatmap(lambda roll: CALL if roll < 3 else TRAFFIC), min_size=CALLS, max_size=CALLS)


@pytest.mark.rule("IF-7")
@pytest.mark.timeout(900)
@settings(PROFILE, max_examples=68)
@given(steps=STEPS)
def test_random_calls_raise_only_documented_errors_without_side_effects(steps: list[Any]) -> None:
    """68 examples of 50 steps, three fifths of which are administration calls, give about two thousand calls."""
    run(f"embedded:random-{secrets.token_hex(6)}", steps)


@pytest.mark.rule("IF-7")
@settings(PROFILE, max_examples=20)
@given(steps=STEPS)
def test_store_reopens_after_random_calls(steps: list[Any], tmp_path_factory: pytest.TempPathFactory) -> None:
    url = f"embedded:random-{secrets.token_hex(6)}?store={tmp_path_factory.mktemp('random')}/random.db"
    run(url, steps)
    again = Client(url)
    try:
        check(again.broker)
    finally:
        close_broker(again.broker)
