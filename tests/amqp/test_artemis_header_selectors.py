"""Tests topic selectors that name a JMS header, which Artemis does not translate. No subscription may lose its backlog."""

import json
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from jmsclient import ConfigurationError, IllegalStateError, InvalidSelectorError, Topic, Worker, WorkerOptions, connect
from jmsclient.transport.brokers import misread_selectors
from jmsclient_amqp.links import subscriptions
from tests.support.brokers.artemis import STRICT
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]
SELECTOR, TRANSLATED = "JMSPriority > 6 OR urgent", "AMQPriority > 6 OR urgent"
LANES = {"transacted": True, "concurrency": 3}


class Alarms:
    """A new topic, the name for its subscription, and the texts that its workers have handled."""

    def __init__(self, url, connection):
        self.url, self.connection = url, connection
        self.name = f"s{secrets.token_hex(6)}"
        self.topic = Topic(f"{STRICT}{self.name}")
        self.runs = []
        connection.administration.create_topic(self.topic.name)

    def worker(self, url=None, client_id=None, **settings):
        def page(text: str):
            self.runs.append(text)

        worker = Worker(url or self.url, history="memory:", options=WorkerOptions(client_id=client_id))
        worker.trigger(self.topic, **{"subscription": self.name, "selector": SELECTOR, **settings})(page)
        return worker

    def publish(self):
        """Send messages that match nothing, only the header, and only the property."""
        self.connection.send(self.topic, "routine")
        self.connection.send(self.topic, "by header", priority=8)
        self.connection.send(self.topic, "by property", properties={"urgent": True})

    def expect(self, *texts):
        wait_until(lambda: len(self.runs) >= len(texts))
        assert sorted(self.runs) == sorted(texts)

    def prepare(self, queue_filter, queue=None):
        """Create the subscription's queue, as an administrator would."""
        queue = {"name": queue or f"{self.name}:global", "address": self.topic.name, "routing-type": "MULTICAST"}
        self._control.call("broker", "createQueue", json.dumps({**queue, "filter-string": queue_filter}))

    def filters(self):
        return [queue["filter"] for queue in self._control.list_all("listQueues", "address", self.topic.name)]

    @property
    def _control(self):
        return self.connection._core.transport.administration()._control


@pytest.fixture
def alarms(artemis_url):
    with connect(artemis_url) as connection:
        yield Alarms(artemis_url, connection)


def warnings(events):
    return [event.text for event in events if event.name == "selector_misread"]


@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        ("JMSPriority BETWEEN 7 AND 9 AND JMSTimestamp > 0 AND JMSMessageID LIKE 'ID:%'", "stored"),
        ("'PERSISTENT' = JMSDeliveryMode", "stored"),
        ("JMSDeliveryMode IN ('NON_PERSISTENT') AND note = 'JMSPriority'", "fleeting"),
        ("JMSDeliveryMode NOT LIKE 'P%' AND kind = 'PERSISTENT'", "fleeting"),
        ("JMSDeliveryMode LIKE 'D%' OR JMSPriority = 8", "stored"),
    ],
)
def test_consumer_gets_the_messages_that_its_headers_select(alarms, events, selector, expected):
    consumer = alarms.connection.create_session().create_consumer(alarms.topic, selector)
    properties = {"note": "JMSPriority", "kind": "PERSISTENT"}
    alarms.connection.send(alarms.topic, "stored", priority=8, properties=properties)
    alarms.connection.send(alarms.topic, "fleeting", persistent=False, properties=properties)
    assert consumer.receive(TIMEOUT).body == expected
    assert consumer.receive(0) is None
    assert (consumer.selector, warnings(events)) == (selector, [])


@pytest.mark.parametrize("settings", [{}, LANES], ids=["one lane", "several lanes"])
def test_two_workers_create_and_resume_one_translated_subscription(alarms, events, settings):
    def run_two(action):
        with ExitStack() as stack, ThreadPoolExecutor() as pool:
            list(pool.map(stack.enter_context, [alarms.worker(**settings), alarms.worker(**settings)]))
            action()

    run_two(lambda: None)
    for _ in range(10):
        alarms.publish()
    run_two(lambda: alarms.expect(*["by header", "by property"] * 10))
    assert (alarms.filters(), warnings(events)) == ([TRANSLATED], [])


@pytest.mark.parametrize("settings", [{}, LANES], ids=["one lane", "several lanes"])
@pytest.mark.parametrize(
    ("selector", "remedy"), [(SELECTOR, TRANSLATED), ("urgent OR NOT region = 'EU'", "NOT (region = 'EU')")], ids=["header", "NOT"]
)
def test_misread_subscription_is_refused_and_keeps_its_backlog_for_an_adoption(alarms, events, settings, selector, remedy):
    alarms.prepare(selector)
    for _ in range(10):
        alarms.publish()
    with pytest.raises(InvalidSelectorError, match="adopt='shared'") as refusal:
        alarms.worker(selector=selector, **settings).start()
    assert remedy in str(refusal.value)
    with alarms.worker(selector=selector, adopt="shared", **settings):
        alarms.expect(*["by property"] * 10)
    assert (alarms.filters(), [remedy in text for text in warnings(events)]) == ([selector], [True])


def test_comparison_of_properties_is_reworded_only_for_a_new_subscription(alarms, events):
    selector, reworded = "a<>b", "a <> b AND a IS NOT NULL AND b IS NOT NULL"
    alarms.prepare(selector)
    with alarms.worker(selector=selector, subscription=f"{alarms.name}new"):
        alarms.connection.send(alarms.topic, "both", properties={"a": 1, "b": 2})
        alarms.expect("both")
    alarms.connection.send(alarms.topic, "one", properties={"a": 1})
    with alarms.worker(selector=selector, subscription=f"{alarms.name}new"):
        assert warnings(events) == []
    with alarms.worker(selector=selector):
        alarms.expect("both", "both", "one")
    assert (sorted(alarms.filters()), [reworded in text for text in warnings(events)]) == ([reworded, selector], [True])


def test_second_link_of_a_connection_attaches_with_the_subscriptions_text(alarms):
    alarms.prepare(TRANSLATED)
    alarms.publish()
    first, second = (
        alarms.connection.create_session().create_shared_durable_consumer(alarms.topic, alarms.name, SELECTOR) for _ in range(2)
    )
    first.close()
    assert second.receive(TIMEOUT).body == "by header"
    assert alarms.filters() == [TRANSLATED]


def test_user_who_may_only_consume_opens_a_prepared_queue(artemis, alarms):
    alarms.prepare(TRANSLATED)
    alarms.publish()
    with alarms.worker(artemis.as_application(alarms.url)):
        alarms.expect("by property", "by header")


def test_refused_lookup_does_not_count_as_a_missing_subscription(alarms, monkeypatch):
    alarms.prepare(SELECTOR)
    alarms.publish()

    def refuse(lookup):
        lookup._link.detach()
        lookup.lost(IllegalStateError("the lookup failed"))

    with monkeypatch.context() as patch:
        patch.setattr(subscriptions.SubscriptionLookup, "on_event", refuse)
        with pytest.raises(IllegalStateError, match="the lookup failed"):
            alarms.worker().start()
    with alarms.worker(adopt="shared"):
        alarms.expect("by property")


def test_changed_selector_and_rollback_are_refused_and_keep_the_backlog(alarms, monkeypatch):
    with alarms.worker():
        pass
    alarms.publish()
    with pytest.raises(ConfigurationError, match="would delete its waiting messages"):
        alarms.worker(selector="JMSPriority > 7").start()
    monkeypatch.setattr(misread_selectors, "artemis_filter", lambda selector: selector)  # 0.14.0 translates nothing
    with pytest.raises(ConfigurationError, match=f"with selector '{TRANSLATED}', not for"):
        alarms.worker().start()
    with alarms.worker(selector=TRANSLATED):
        alarms.expect("by header", "by property")


def test_changed_topic_is_refused_with_a_hint_about_prefixes_and_keeps_the_backlog(alarms):
    with alarms.worker():
        pass
    alarms.publish()
    topic, alarms.topic = alarms.topic, Topic(f"jms.topic.{alarms.topic.name}")
    with pytest.raises(ConfigurationError, match=r"exists for another topic .* multicastPrefix, .* leave that prefix out"):
        alarms.worker().start()
    alarms.topic = topic
    with alarms.worker():
        alarms.expect("by header", "by property")


@pytest.mark.parametrize("adopt", ["shared", "unshared"])
def test_adopted_subscription_is_created_with_its_own_text(alarms, events, adopt):
    with alarms.worker(client_id=alarms.name, adopt=adopt):
        assert (alarms.filters(), len(warnings(events))) == ([SELECTOR], 1)


@pytest.mark.parametrize(
    ("method", "options"),
    [("create_durable_consumer", {}), ("create_durable_consumer", {"no_local": True}), ("create_shared_durable_consumer", {})],
)
def test_sessions_durable_subscription_needs_the_translation_and_keeps_its_backlog(alarms, method, options):
    with connect(alarms.url, client_id=alarms.name) as connection:
        subscribe = getattr(connection.create_session(), method)
        with pytest.raises(InvalidSelectorError, match=TRANSLATED):
            subscribe(alarms.topic, alarms.name, SELECTOR, **options)
        assert alarms.filters() == []
        subscribe(alarms.topic, alarms.name, TRANSLATED, **options).close()
        alarms.publish()
        with pytest.raises(ConfigurationError, match="would delete its waiting messages"):
            subscribe(alarms.topic, alarms.name, "JMSPriority > 7", **options)
        with subscribe(alarms.topic, alarms.name, TRANSLATED, **options) as consumer:
            assert consumer.receive(TIMEOUT).body == "by header"


def test_second_consumer_of_an_unshared_subscription_is_refused(alarms):
    with connect(alarms.url, client_id=alarms.name) as connection:
        session = connection.create_session()
        first = session.create_durable_consumer(alarms.topic, alarms.name, TRANSLATED)
        with first, pytest.raises(IllegalStateError, match="has a consumer open"):
            session.create_durable_consumer(alarms.topic, alarms.name, SELECTOR)


def test_shared_consumer_and_named_queue_are_refused_and_the_backlog_stays(alarms):
    alarms.prepare(SELECTOR, alarms.name)
    alarms.publish()
    session = alarms.connection.create_session()
    queue = Topic(f"{alarms.topic.name}::{alarms.name}")
    with pytest.raises(InvalidSelectorError, match=TRANSLATED):
        session.create_shared_consumer(alarms.topic, alarms.name, SELECTOR)
    with pytest.raises(InvalidSelectorError, match="without a selector"):
        session.create_consumer(queue, SELECTOR)
    assert session.create_consumer(queue).receive(TIMEOUT).body == "by property"
    assert alarms.filters() == [SELECTOR]


def test_other_selector_keeps_its_text_and_gives_no_warning(alarms, events):
    selector = "JMSType = 'JMSPriority' AND kind = 'PERSISTENT'"
    alarms.connection.create_session().create_shared_durable_consumer(alarms.topic, alarms.name, selector)
    assert (alarms.filters(), warnings(events)) == ([selector], [])


@pytest.mark.full
def test_workers_reconnect_with_each_subscriptions_text(artemis, alarms):
    alarms.prepare(SELECTOR)
    with alarms.worker(adopt="shared"), alarms.worker(subscription=f"{alarms.name}new"):
        artemis.kill()
        artemis.start()
        alarms.publish()
        alarms.expect("by property", "by header", "by property")
    with connect(alarms.url) as alarms.connection:
        assert sorted(alarms.filters()) == [TRANSLATED, SELECTOR]


def test_administration_selects_by_a_negation_as_jms_does(alarms):
    administration, queue = alarms.connection.administration, f"q{alarms.name}"
    selector = "NOT region IS NULL AND NOT JMSPriority = 1"
    for text, properties in (("deleted", {"region": "EU"}), ("kept", {})):
        alarms.connection.send(queue, text, properties=properties)
    assert len(administration.messages(queue, selector)) == 1
    administration.pause_consumption(queue)
    assert len(administration.delete(queue, selector).done) == 1
    administration.resume_consumption(queue)
    assert alarms.connection.create_session().create_consumer(queue).receive(TIMEOUT).text == "kept"
