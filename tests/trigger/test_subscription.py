"""Triggers on durable subscriptions, on the embedded broker."""

import logging
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import pytest

from jmsclient import (
    Capabilities,
    ConfigurationError,
    Delivery,
    Message,
    TransientError,
    UnsupportedFeatureError,
    Worker,
    WorkerOptions,
    connect,
)
from jmsclient.cli.config_checks import check_start
from jmsclient.destination import Queue
from jmsclient.errors import ConnectionLostError, RequestTimeoutError
from jmsclient.history import open_history
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.operations.dead_letters import DeadLetterRetry, park_for_trigger
from jmsclient.supervisor.plan import distribute_triggers
from jmsclient.testing.scripted import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.registry import find_backend
from jmsclient.worker.health import Health
from tests.support.waiting import TIMEOUT, wait_until

ORDERS, PAYMENTS = "topic:///orders", "topic:///payments"


def service(handled, topic=ORDERS, *, worker=None, **settings):
    worker = worker or Worker()

    @worker.trigger(topic, **settings)
    def handle(order: str) -> None:
        handled.append(order)

    return worker


def backlogs(url):
    with connect(url) as connection:
        return {info.name: info.statistics.messages_current for info in connection.administration.subscriptions()}


def warnings_of(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


def test_each_service_gets_every_message_and_its_workers_share_them(jms):
    billed, shipped = [], []
    workers = [service(billed, subscription="billing"), service(billed, subscription="billing")]
    for worker in (*workers, shipping := service(shipped, subscription="shipping")):
        jms.run(worker)
    jms.send(ORDERS, "1")
    jms.settled()
    jms.stop(shipping)
    jms.send(ORDERS, "2")
    jms.settled()
    assert (sorted(billed), shipped) == (["1", "2"], ["1"])
    assert backlogs(jms.url) == {"billing": 0, "shipping": 1}
    jms.run(shipping)
    jms.settled()
    assert shipped == ["1", "2"]


def test_disabled_trigger_misses_nothing(jms):
    jms.run(worker := service(handled := [], subscription="billing"))
    worker.triggers[ORDERS].disable()
    jms.send(ORDERS, "1")
    worker.triggers[ORDERS].enable()
    jms.settled()
    assert handled == ["1"]


@pytest.mark.parametrize("settings", [{}, {"transacted": True, "concurrency": 3}, {"outbox": True}], ids=str)
def test_retries_and_sends_work_as_on_a_queue(jms, settings):
    worker, failures = Worker(history="sqlite:history.db"), ["2"]

    @worker.trigger(ORDERS, subscription="billing", retry=1, **settings)
    def bill(order: str, delivery: Delivery) -> None:
        if order in failures:
            raise TransientError(failures.pop())
        delivery.send("invoices", order)

    jms.run(worker)
    for order in "123":
        jms.send(ORDERS, order)
    invoices = [message.text for message in jms.sent("invoices")]
    assert (sorted(invoices) if "concurrency" in settings else invoices) == ["1", "2", "3"]


def join_worker(handled, id_from=None, **settings):
    worker = Worker(**settings)

    @worker.join([ORDERS, "stock", PAYMENTS], "and", activation="order", subscription="shipping", id_from=id_from)
    def ship(messages: list[Message]) -> None:
        handled.append([message.text for message in messages])
        if settings.get("name") == "failing" and len(handled) == 1:
            raise ValueError("no van")

    return worker


def test_join_has_a_subscription_for_each_topic(jms):
    jms.run(worker := join_worker(handled := [], history="sqlite:history.db"))
    jms.stop()
    for destination in (PAYMENTS, ORDERS, "stock"):
        jms.send(destination, destination, properties={"order": 7})
    assert backlogs(jms.url) == {"shipping": 1, "shipping.2": 1}
    jms.run(worker)
    jms.settled()
    assert handled == [[ORDERS, "stock", PAYMENTS]]


def retry_dead_letters(connection, history, count):
    wait_until(lambda: len(list(connection.create_session().create_browser("DLQ"))) == count)
    with DeadLetterQueue(connection, Queue("DLQ")) as letters:
        retry = DeadLetterRetry(letters=letters, to_trigger=lambda message: park_for_trigger(history, message, "operator"))
        return [result.problem for result in retry.run(letters.find(lambda _: True, None))]


@pytest.mark.parametrize("id_from", [None, "properties.order"])
@pytest.mark.slow_except(1)
def test_retried_dead_letters_of_a_join_run_as_a_set_and_reach_no_other_subscription(jms, tmp_path, id_from):
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history, connect(jms.url) as connection:
        jms.run(worker := join_worker(handled := [], id_from, history=history, name="failing"), history=history)
        jms.run(service(billed := [], subscription="billing"))
        for destination in (PAYMENTS, ORDERS, "stock"):
            jms.send(destination, destination, properties={"order": 7})
        jms.settled()
        jms.stop(worker)
        assert retry_dead_letters(connection, history, 3) == [None] * 3
        jms.run(worker, history=history)
        jms.settled()
        assert (handled, billed, jms.in_doubt, jms.dead_letters) == ([[ORDERS, "stock", PAYMENTS]] * 2, [ORDERS], [], [])
        jms.stop()


@pytest.mark.parametrize("is_rolling", [False, True])
@pytest.mark.parametrize("change", [{"topic": PAYMENTS}, {"selector": "region = 'EU'"}], ids=str)
def test_changed_definition_is_refused_and_deletes_nothing(jms, change, is_rolling):
    jms.run(old := service(handled := [], subscription="billing"))
    old.triggers[ORDERS].suspend() if is_rolling else jms.stop()
    jms.send(ORDERS, "1")
    with pytest.raises(ConfigurationError, match=r"exists for topic:///orders, not for .*subscriptions unsubscribe billing"):
        jms.run(service([], subscription="billing", **change))
    jms.stop()
    jms.run(old)
    jms.settled()
    assert handled == ["1"]


@pytest.mark.parametrize(
    ("destination", "name", "error"),
    [("orders", "billing", "needs a topic"), (ORDERS, "", "expected a name"), (ORDERS, "a|b", "expected"), (ORDERS, 7, "expected")],
)
def test_invalid_subscription_is_refused(jms, destination, name, error):
    with pytest.raises(ConfigurationError, match=error):
        jms.run(service([], destination, subscription=name))


@pytest.mark.parametrize(
    ("adopt", "client_id", "no_local"), [("unshared", "java", False), ("unshared", "java", True), ("shared", None, False)]
)
def test_adopted_subscription_keeps_its_backlog_and_refuses_another_definition(tmp_path, caplog, adopt, client_id, no_local):
    url, name, selector = f"embedded:?store={tmp_path / 'store.db'}", "Billing: EU", "region IS NULL "
    with connect(url, client_id=client_id) as connection:
        if adopt == "shared":
            connection.create_session().create_shared_durable_consumer(ORDERS, name, selector=selector)
        else:
            connection.create_session().create_durable_consumer(ORDERS, name, selector=selector, no_local=no_local)
    with connect(url) as connection:
        connection.create_session().create_producer(ORDERS).send("1")
    handled = []

    def adopting(selector):
        worker = Worker(url, options=WorkerOptions(client_id=client_id))
        return service(handled, worker=worker, subscription=name, adopt=adopt, selector=selector, no_local=no_local)

    with pytest.raises(ConfigurationError, match="would delete its waiting messages"):
        adopting("region = 'EU'").start()
    with caplog.at_level(logging.INFO, "jmsclient"), adopting(selector):
        wait_until(lambda: handled == ["1"])
    assert "topic, selector and no_local must match" in caplog.text
    assert backlogs(url) == {name: 0}


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"adopt": True}, "adopt=True"),
        ({"subscription": "Billing: EU"}, "or adopt= for an existing subscription"),
        ({"adopt": "shared", "subscription": None}, "needs the existing subscription's name"),
        ({"adopt": "shared", "topic": "orders"}, "exactly one topic"),
        ({"adopt": "shared", "no_local": True}, "True with adopt='unshared'"),
        ({"adopt": "unshared"}, "needs the client id"),
    ],
    ids=str,
)
def test_invalid_adoption_is_refused(jms, settings, error):
    with pytest.raises(ConfigurationError, match=error):
        jms.run(service([], **{"subscription": "billing", **settings}))


def test_two_triggers_cannot_have_the_same_subscription(jms):
    worker = service([], PAYMENTS, worker=service([], subscription="billing"), subscription="billing")
    with pytest.raises(ConfigurationError, match="both have subscription='billing'"):
        jms.run(worker)


def test_broker_without_durable_subscriptions_is_refused():
    with ScriptedBackend() as backend, pytest.raises(UnsupportedFeatureError, match="this broker has no durable subscriptions"):
        service([], worker=Worker(backend.url), subscription="billing").start()


@pytest.fixture
def failures(monkeypatch):
    """Give each subscription a connection of its own, and return a list of the errors with which such connections fail."""

    def connect_unshared(backend, endpoint, listener, *, deadline):
        if endpoint.client_id is not None and failures:
            raise failures.pop()
        transport = connect_embedded(backend, endpoint, listener, deadline=deadline)
        transport.capabilities = replace(transport.capabilities, shared_subscriptions=False)
        return transport

    failures = []
    connect_embedded = (backend_class := type(find_backend("embedded"))).connect
    monkeypatch.setattr(backend_class, "connect", connect_unshared)
    return failures


@pytest.mark.parametrize("transacted", [False, True])
def test_subscription_outlasts_the_loss_of_its_first_connection(tmp_path, failures, transacted):
    url, handled = f"embedded:?store={tmp_path / 'store.db'}", []
    failures += [ConnectionLostError("cut"), RequestTimeoutError("slow")]
    with connect(url) as connection, service(handled, worker=Worker(url), subscription="billing", transacted=transacted):
        assert not failures
        connection.send(ORDERS, "1")
        wait_until(lambda: handled == ["1"])


def test_start_says_that_it_waits_for_its_subscription(failures, monkeypatch, events):
    monkeypatch.setattr("jmsclient.transport.reconnect.standby.WAIT_NOTICE_DELAY", 0.01)
    failures += [ConnectionLostError("still down")] * 10_000
    worker = service([], worker=Worker("embedded:"), subscription="billing")
    with ThreadPoolExecutor(1) as threads:
        run = threads.submit(worker.run)
        try:
            wait_until(lambda: "subscription_waiting" in [event.name for event in events])
        finally:
            worker.stop()
        run.result()


@pytest.mark.parametrize("error", [ConnectionLostError, RequestTimeoutError])
def test_start_raises_if_its_subscription_cannot_be_created(failures, monkeypatch, error):
    monkeypatch.setattr("jmsclient.trigger.lane.OPEN_TIMEOUT", 0.01)
    failures += [error("still down")] * 100
    worker = service([], worker=Worker("embedded:"), subscription="billing")
    with pytest.raises(error, match="still down"):
        worker.start()
    assert not worker.running


def test_worker_is_not_ready_before_its_subscription_exists_and_a_stop_ends_the_attempts(failures, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.lane.OPEN_TIMEOUT", 3600)
    failures += [ConnectionLostError("still down")] * 10_000
    worker = service([], worker=Worker("embedded:"), subscription="billing")
    with ThreadPoolExecutor(1) as threads:
        run = threads.submit(worker.run)
        try:
            wait_until(lambda: len(failures) < 9_999)
            assert Health(worker).readiness() == "starting"
            worker.request_stop()
            assert run.result(TIMEOUT).clean
        finally:
            failures.clear()
            worker.request_stop()


def test_subscription_comes_from_the_settings_file_and_spreads_over_processes(tmp_path, monkeypatch):
    (tmp_path / "jmsclient.toml").write_text('[triggers.orders]\nsubscription = "billing"\n')
    monkeypatch.chdir(tmp_path)
    worker = service([], worker=Worker(url := "embedded:?store=store.db"), ordered=False)
    assert distribute_triggers(worker, 2) == [[ORDERS], [ORDERS]]
    with worker:
        assert backlogs(url) == {"billing": 0}


@pytest.mark.parametrize(
    ("history", "settings"),
    [
        ("sqlite:history.db", {"subscription": None}),
        ("sqlite:history.db", {"subscription": "billing"}),
        ("sqlite:history.db", {"non_persistent": "read_ahead"}),
        ("memory:", {}),
        (None, {}),
    ],
)
def test_topics_trigger_starts_if_it_has_chosen_or_has_no_durable_history(jms, history, settings):
    jms.run(service(handled := [], worker=Worker(history=history), **settings))
    jms.send(ORDERS, "17")
    jms.settled()
    assert handled == ["17"]


@pytest.mark.parametrize("is_join", [False, True])
def test_durable_history_needs_a_choice_between_a_subscription_and_a_live_feed(jms, tmp_path, is_join):
    worker = Worker(history=f"sqlite:{tmp_path}/history.db")
    declare = worker.join(["payments", ORDERS], "and", activation="order") if is_join else worker.trigger(ORDERS)
    declare(lambda: None)
    for start in (check_start, jms.run):
        with pytest.raises(ConfigurationError, match=rf"published to {ORDERS} .* subscription='NAME' .* subscription=None"):
            start(worker)


def test_settings_file_can_choose_a_live_feed(tmp_path, monkeypatch):
    (file := tmp_path / "jmsclient.toml").write_text('[triggers."*"]\nsubscription = false\n')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
    [declaration] = check_start(service([], worker=Worker(history=f"sqlite:{tmp_path}/history.db")))
    assert declaration.subscription is None


def test_two_services_cannot_share_a_default_trigger_name_in_one_history(tmp_path, caplog):
    def start_and_stop(subscription, worker_name=None, **settings):
        worker = Worker(f"embedded:?store={tmp_path / 'store.db'}", history=f"sqlite:{tmp_path / 'history.db'}", name=worker_name)
        with service([], worker=worker, subscription=subscription, **settings):
            return [text for text in warnings_of(caplog) if "subscription" in text]

    start_and_stop("billing")
    with pytest.raises(ConfigurationError, match=r"knows it with subscription='billing'.*confirm that with name='topic:///orders'"):
        start_and_stop("shipping")
    assert start_and_stop("billing") == start_and_stop("shipping", "shipping") == []
    (warning,) = start_and_stop("billing-2", name=ORDERS)
    assert "the old one collects messages" in warning
    assert start_and_stop("billing-2") == [warning]
    assert "which 'billing-2' has replaced" in start_and_stop("billing")[-1]  # the old version restarts to finish its backlog
    assert start_and_stop("billing-2")[-1] == warning


def ignore(body: str):
    pass


def test_two_services_on_one_stream_cannot_share_a_default_trigger_name(tmp_path):
    def start_and_stop(subscription):
        worker = Worker("embedded:", history=f"sqlite:{tmp_path / 'history.db'}")
        worker.trigger("events?offset=first", subscription=subscription)(ignore)
        with worker:
            pass

    start_and_stop("billing")
    with pytest.raises(ConfigurationError, match="knows it with subscription='billing'"):
        start_and_stop("shipping")


def test_two_triggers_cannot_share_the_position_in_a_stream():
    worker = Worker("embedded:", history="memory:")
    for name in ("book", "audit"):
        worker.trigger("events?offset=first", subscription="billing", name=name)(ignore)
    with pytest.raises(ConfigurationError, match="both have subscription='billing'"):
        worker.start()


def test_crash_everywhere_covers_a_subscription(jms):
    worker = service(handled := [], worker=Worker(history="sqlite:history.db"), subscription="billing")

    def check(scenario):
        assert len(handled) <= 1
        assert handled or scenario.in_doubt
        assert backlogs(scenario.url) == {"billing": 0}

    assert jms.crash_everywhere(worker, [(ORDERS, "1")], check=check, prepare=handled.clear) >= 3


@pytest.mark.slow
def test_crash_everywhere_finds_a_repeated_effect_in_a_subscription(jms):
    worker = service(handled := [], worker=Worker(history="sqlite:history.db"), subscription="billing", in_doubt="run")

    def check(_):
        assert handled == ["1"]

    with pytest.raises(AssertionError, match="fails the check"):
        jms.crash_everywhere(worker, [(ORDERS, "1")], check=check, prepare=handled.clear)


def test_feed_without_read_ahead_is_refused_if_the_broker_drops_its_backlog():
    refusal = pytest.raises(ConfigurationError, match=r"without notice once 1,000 wait .* subscription='NAME'")
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, topic_backlog_limit=1000)) as backend, refusal:
        service([], worker=Worker(backend.url), subscription=None).start()


@pytest.mark.parametrize(
    ("limit", "source", "subscription", "warnings"),
    [
        (1000, "topic:///prices", None, 1),
        (None, "topic:///prices", None, 0),
        (1000, "topic:///prices", "shop", 0),
        (1000, "prices", None, 0),
    ],
)
def test_feed_with_read_ahead_warns_if_the_broker_drops_its_backlog(monkeypatch, caplog, limit, source, subscription, warnings):
    monkeypatch.setattr("jmsclient_embedded.local.transport.Capabilities", partial(Capabilities, topic_backlog_limit=limit))
    worker = Worker("embedded:", history=None)
    worker.trigger(f"{source}?readAheadAllowed=YES", subscription=subscription)(lambda: None)
    with worker:
        assert [record.levelname for record in caplog.records if record.event == "no_subscription"] == ["WARNING"] * warnings
