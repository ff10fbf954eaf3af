"""A selector, name or option that a broker would ignore or misread either works as written, or is refused."""

from contextlib import suppress

from jmsclient import ConfigurationError, InvalidDestinationError, InvalidSelectorError, Queue, UnsupportedFeatureError, Worker
from jmsclient.destination import parse_destination
from tests.acceptance.catalogue import scene
from tests.acceptance.scenes.addresses import topic_on_artemis
from tests.acceptance.stage import SEVERAL_POLLS, NotApplicable, expect, ignore, needing_right, wait_for_runs

CLASSIC = "ActiveMQ Classic"
ARTEMIS_CLIENT = "Artemis's own client"


def runs_of(stage, selector, source=None, send=lambda: None, **settings):
    """Run a trigger until its first call, and return the texts that it has handled."""
    runs = []

    def book(order: str):
        runs.append(order)

    with stage.worker(book, source, selector=selector, **settings):
        send()
        wait_for_runs(runs, 1)
    return runs


def send_regions(stage, regions, to=None):
    for text, region in regions.items():
        stage.send(text, to=to, properties={"region": region} if region else {})


@scene
def selector_is_applied_or_refused(stage):
    """The selector has an emoji, which OpenWire cannot match. RabbitMQ ignores every selector."""
    send_regions(stage, {"other": "US", "wanted": "🍵"})
    try:
        runs = runs_of(stage, "region = '🍵'")
    except (InvalidSelectorError, UnsupportedFeatureError):
        expect("waiting messages", stage.texts(stage.source, 2), ["other", "wanted"])
    else:
        stage.wait_for_returns()
        expect("runs and other messages", (runs, stage.texts(stage.source, 1)), (["wanted"], ["other"]))


@scene
def negated_selector_does_not_match_a_missing_property(stage):
    stage.require("selectors")
    send_regions(stage, {"none": None, "EU": "EU", "US": "US"})
    runs = runs_of(stage, "NOT 'EU' = region OR 'EU' <> region")
    stage.wait_for_returns()
    expect("runs", runs, ["US"])
    expect("other messages", sorted(stage.texts(stage.source, 2)), ["EU", "none"])


@scene
def comparison_of_two_properties_matches_only_if_both_exist(stage):
    stage.require("selectors")
    stage.send("none")
    stage.send("one", properties={"payer": "A"})
    stage.send("both", properties={"payer": "A", "payee": "B"})
    runs = runs_of(stage, "payer = payee OR payer <> payee")
    stage.wait_for_returns()
    expect("runs and other messages", (runs, sorted(stage.texts(stage.source, 2))), (["both"], ["none", "one"]))


@scene
def subscription_that_compares_properties_keeps_its_backlog_or_is_refused(stage):
    stage.require("selectors")
    topic, name = stage.subscription()
    selector = "payer <> payee"
    try:
        with stage.worker(ignore, topic, selector=selector, subscription=name):
            pass
    except InvalidSelectorError:
        selector += " AND payer IS NOT NULL AND payee IS NOT NULL"
        with stage.worker(ignore, topic, selector=selector, subscription=name):
            pass
    if "selector_misread" not in stage.events:
        stage.send("one", to=topic, properties={"payer": "A"})
    stage.send("both", to=topic, properties={"payer": "A", "payee": "B"})
    runs = runs_of(stage, selector, topic, subscription=name)
    stage.unsubscribe(selector)
    expect("runs", runs, ["both"])


@scene
def subscription_with_a_changed_selector_is_refused_and_keeps_its_backlog(stage):
    stage.require("selectors")
    topic, name = stage.subscription()
    selector = "region = 'EU'"
    with stage.worker(ignore, topic, selector=selector, subscription=name):
        pass
    send_regions(stage, {"EU": "EU"}, to=topic)
    outcome = "refused"
    with suppress(ConfigurationError), stage.worker(ignore, topic, selector="region IN ('EU', 'UK')", subscription=name):
        outcome = "started"
    runs = runs_of(stage, selector, topic, subscription=name)
    stage.unsubscribe(selector)
    expect("the changed worker, and the old one's runs", (outcome, runs), ("refused", ["EU"]))


@scene
def subscription_with_a_bare_negation_works_or_is_refused(stage):
    stage.require("selectors")
    topic, name = stage.subscription()
    selector = "NOT region = 'EU'"

    def publish():
        send_regions(stage, {"EU": "EU", "US": "US"}, to=topic)

    try:
        runs = runs_of(stage, selector, topic, publish, subscription=name)
    except InvalidSelectorError:
        selector = "NOT (region = 'EU')"
        runs = runs_of(stage, selector, topic, publish, subscription=name)
    stage.unsubscribe(selector)
    expect("runs", runs, ["US"])


@scene
def send_to_a_topics_bare_name_is_refused(stage):
    topic = topic_on_artemis(stage, or_own_client=True)
    with stage.connection.create_session() as session:
        with needing_right("create a subscription"):
            subscriber = session.create_consumer(topic)
        with suppress(InvalidDestinationError):
            stage.send("tea", to=topic.name)
            raise AssertionError("the send was confirmed")
        expect("message", subscriber.receive(SEVERAL_POLLS), None)


@scene
def stomp_spelling_is_refused_on_classic(stage):
    if not is_classic(stage):
        raise NotApplicable(CLASSIC)
    name = parse_destination(stage.source).name
    for use in (lambda queue: stage.send("tea", to=queue), lambda queue: stage.worker(ignore, queue).start()):
        refusal = ""
        try:
            use(f"/queue/{name}")
        except InvalidDestinationError as error:
            refusal = str(error)
        expect("end of the refusal", refusal.rpartition("; ")[2], f"write {name!r}")


@scene
def trigger_refuses_pre_acknowledge(stage):
    if not stage.url.startswith("artemis://"):
        raise NotApplicable(ARTEMIS_CLIENT)
    stage.send("tea")
    worker = Worker(f"{stage.url}&set.preAcknowledge=true", history=None)
    worker.trigger(stage.source)(ignore)
    with suppress(ConfigurationError), worker:
        raise AssertionError("the worker has started")
    expect("waiting message", stage.texts(stage.source, 1), ["tea"])


def is_classic(stage):
    """Return whether AMQP or OpenWire leads to ActiveMQ Classic."""
    return stage.connection._core.transport.error_destination == Queue("ActiveMQ.DLQ")
