"""`jmsclient subscriptions`, and the subscriptions of triggers on each broker."""

import secrets
from contextlib import contextmanager

import pytest

from jmsclient import AcknowledgeMode, ConfigurationError, Worker, WorkerOptions, connect
from jmsclient.transport.contract import Outcome, Verb
from tests.support.cli import json_lines
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.timeout(400)


def on(*brokers):
    marked = [pytest.param(name, marks=pytest.mark.slow if name == "embedded" else pytest.mark.real) for name in brokers]
    return pytest.mark.parametrize("shop", marked, indirect=True)


class Shop:
    def __init__(self, url, connection, folder, command):
        self.url, self.connection, self._command = url, connection, command
        self.history = f"sqlite:{folder / 'history.db'}"
        suffix = secrets.token_hex(4)
        self.topic, self.other_topic, self.errors = f"topic:///orders{suffix}", f"topic:///refunds{suffix}", f"live.errors{suffix}"
        self.billing, self.shipping = f"bill_ing.{suffix}", f"shipping-{suffix}"
        self.handled = []
        self.failing = set()
        if "Broker-J" in connection.metadata.provider_name:
            for topic in (self.topic, self.other_topic):
                connection.administration.create_topic(topic.removeprefix("topic:///"))

    def worker(self, subscription, topic=None, client_id=None, **settings):
        worker = Worker(self.url, name=subscription, history=self.history, options=WorkerOptions(client_id=client_id))

        @worker.trigger(topic or self.topic, subscription=subscription, error_destination=self.errors, **settings)
        def handle(order: str) -> None:
            if subscription in self.failing:
                raise ValueError("not now")
            self.handled.append((subscription, order))

        return worker

    def subscribe(self, subscription, **settings):
        with self.worker(subscription, **settings):
            pass

    def publish(self, *orders):
        for order in orders:
            self.connection.send(self.topic, order, properties={"region": "EU"})

    @contextmanager
    def expecting(self, *runs):
        yield
        wait_until(lambda: len(self.handled) >= len(runs))
        assert sorted(self.handled) == sorted(runs)

    def run(self, *arguments, code=0):
        result = self._command(*arguments, JMSCLIENT_URL=self.url)
        assert result.returncode == code, result.stderr
        return result.stderr if code else result.stdout


@pytest.fixture
def shop(request, tmp_path, jmsclient):
    url = (
        f"embedded:?store={tmp_path / 'store.db'}"
        if request.param == "embedded"
        else request.getfixturevalue(f"{request.param}_url")
    )
    with connect(url) as connection:
        yield Shop(url, connection, tmp_path, jmsclient)


@on("embedded", "artemis", "broker_j", "rabbitmq4")
def test_only_unsubscribing_deletes_a_backlog(shop):
    settings = {"selector": "region = 'EU'"} if shop.connection.capabilities.selectors else {}
    shop.subscribe(shop.billing, **settings)
    shop.subscribe(shop.shipping)
    shop.publish("1", "2")
    for change in [{"topic": shop.other_topic, **settings}, *([{"selector": "region = 'US'"}, {}] if settings else [])]:
        with pytest.raises(ConfigurationError, match="would delete its waiting messages"):
            shop.subscribe(shop.billing, **change)
    wait_until(lambda: shop.connection.administration.subscriptions(shop.billing)[0].statistics.messages_current == 2)
    (row,) = json_lines(shop.run("subscriptions", "list", shop.billing, "--format", "json"))
    assert (row["subscription"], row["messages_current"], row["topic"] or shop.topic) == (shop.billing, 2, shop.topic)

    with shop.worker(shop.billing, **settings), shop.expecting((shop.billing, "1"), (shop.billing, "2")):
        assert "consumer" in shop.run("subscriptions", "unsubscribe", shop.billing, "--yes", code=1)
    assert "was deleted" in shop.run("subscriptions", "unsubscribe", shop.billing, "--yes")
    assert shop.connection.administration.subscriptions(shop.billing) == []
    shop.subscribe(shop.billing, topic=shop.other_topic)


@on("artemis")
def test_adoption_over_amqp_keeps_the_backlog(shop):
    with connect(shop.url, client_id=shop.billing) as connection:
        connection.create_session().create_durable_consumer(shop.topic, "billing")
    shop.publish("1")
    settings = {"client_id": shop.billing, "adopt": "unshared"}
    with pytest.raises(ConfigurationError, match="would delete its waiting messages"):
        shop.subscribe("billing", no_local=True, **settings)
    with shop.worker("billing", **settings), shop.expecting(("billing", "1")):
        pass


@on("embedded")
def test_unsubscribe_asks_first_and_list_shows_a_table(shop):
    shop.subscribe(shop.billing)
    shop.publish("1", "2")
    assert "and its 2 waiting messages permanently?" in shop.run("subscriptions", "unsubscribe", shop.billing, code=130)
    assert shop.run("subscriptions", "list").splitlines()[1].split() == [shop.billing, shop.topic, "2", "0", "0", "-"]
    assert "no durable subscription 'typo'" in shop.run("subscriptions", "list", "typo", code=2)


@on("embedded")
def test_list_finds_a_name_with_the_suffix_of_a_java_client(shop):
    for name in ("billing-66df2f4a", "billing-eu", "billing-eu-66df2f4a"):
        shop.subscribe(name)
    (row,) = json_lines(shop.run("subscriptions", "list", "billing", "--format", "json"))
    assert row["subscription"] == "billing-66df2f4a"


@on("embedded")
def test_unsubscribe_takes_the_client_id_from_the_settings(shop, jmsclient):
    for client_id in ("one", "two", "three"):
        shop.subscribe(shop.billing, client_id=client_id, adopt="unshared")
    for flags in ((), ("--client-id", "two")):
        done = jmsclient(
            "subscriptions", "unsubscribe", shop.billing, "--yes", *flags, JMSCLIENT_URL=shop.url, JMSCLIENT_CLIENT_ID="one"
        )
        assert done.returncode == 0, done.stderr
    assert [info.client_id for info in shop.connection.administration.subscriptions()] == ["three"]


@on("embedded", "artemis", "broker_j", "rabbitmq4", "classic")
def test_retried_dead_letter_runs_in_its_own_subscription_only(shop):
    shop.failing.add(shop.billing)
    with (
        shop.worker(shop.shipping),
        shop.expecting((shop.shipping, "1"), (shop.shipping, "2"), (shop.billing, "1"), (shop.billing, "2")),
    ):
        with shop.worker(shop.billing) as billing:
            shop.publish("1")
            wait_until(lambda: billing.triggers[shop.topic].counters["dead_lettered"])
        shop.failing.clear()
        shop.run("dead-letters", "retry", "--all", "--queue", shop.errors, "--history", shop.history, "--namespace", shop.billing)
        with shop.worker(shop.billing):
            shop.publish("2")
            wait_until(lambda: len(shop.handled) >= 4)


@on("classic")
@pytest.mark.parametrize("transacted", [False, True])
def test_standby_takes_over_an_unshared_subscription(shop, transacted):
    with shop.worker(shop.billing, transacted=transacted) as first, shop.worker(shop.billing, transacted=transacted) as second:
        with shop.expecting((shop.billing, "1")):
            shop.publish("1")
        first.triggers[shop.topic].disable()
        with shop.expecting((shop.billing, "1"), (shop.billing, "2")):
            shop.publish("2")
        first.triggers[shop.topic].enable()
        assert [worker.triggers[shop.topic].counters["new"] for worker in (first, second)] == [1, 1]


@on("classic")
def test_changed_selector_is_refused_until_an_unverifiable_subscription_is_deleted(shop):
    shop.subscribe(shop.billing)
    shop.publish("1")
    with pytest.raises(ConfigurationError, match="would never be handled") as refusal:
        shop.subscribe(shop.billing, selector="region = 'US'")
    with shop.worker(shop.billing), shop.expecting((shop.billing, "1")):
        pass
    command = str(refusal.value).rpartition(": jmsclient ")[2].split()
    shop.run(*command, "--yes", "--history", shop.history, "--namespace", shop.billing)
    shop.subscribe(shop.billing, selector="region = 'US'")
    assert "give its --topic topic:///NAME" in shop.run("subscriptions", "unsubscribe", shop.billing, "--yes", code=2)
    shop.run("subscriptions", "unsubscribe", shop.billing, "--topic", shop.topic, "--selector", "region = 'US'", "--yes")


@on("artemis", "rabbitmq4")
def test_message_that_the_broker_dead_lettered_returns_to_its_own_subscription_only(shop):
    shop.subscribe(shop.billing)
    shop.subscribe(shop.shipping)
    id_ = shop.connection.send(shop.topic, "1")
    with shop.connection.create_session(AcknowledgeMode.CLIENT) as session:
        arrival = session.create_shared_durable_consumer(shop.topic, shop.billing).receive(TIMEOUT).arrival
        arrival.receiver.settle([arrival], Outcome(verb=Verb.DEAD_LETTER))

    def backlog(name):
        return shop.connection.administration.subscriptions(name)[0].statistics.messages_current

    assert "was requeued" in shop.run("dead-letters", "retry", id_)
    wait_until(lambda: backlog(shop.billing) == 1)
    assert backlog(shop.shipping) == 1
