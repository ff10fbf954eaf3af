"""Tests the selection of a product profile, and the capabilities, outcomes, link names and addresses that follow from it."""

from __future__ import annotations

import pytest

from jmsclient.destination import Queue, Topic
from jmsclient.errors import ConfigurationError
from jmsclient.transport.contract import Outcome, Peer, ReceiverSpec, Verb
from jmsclient.transport.registry import parse_url
from jmsclient_amqp.connection.link_names import LinkNames
from jmsclient_amqp.connection.settings import parse_endpoint
from jmsclient_amqp.engine.delivery_states import ACCEPTED, MODIFIED, modified
from jmsclient_amqp.links.outcomes import state_of
from jmsclient_amqp.products import profiles
from jmsclient_amqp.products.profiles import PROFILES, effective_capabilities, select_profile

NAMES = [
    ("apache-activemq-artemis", "artemis"),
    ("Apache Qpid Broker-J Core", "broker-j"),
    ("ActiveMQ", "activemq"),
    ("RabbitMQ", "rabbitmq"),
    ("something else", "generic"),
    ("", "generic"),
]


@pytest.mark.rule("IF-29")
@pytest.mark.parametrize(("name", "provider"), NAMES)
def test_product_name_in_open_frame_selects_profile(name: str, provider: str) -> None:
    assert select_profile(Peer(product=name, version="1"), None).provider == provider


def test_rabbitmq_4_is_detected_by_offered_capabilities() -> None:
    peer = Peer(product="RabbitMQ", version="4.0.5")
    assert select_profile(peer, None, frozenset({"ANONYMOUS-RELAY", "LINK_PAIR_V1_0"})) is profiles.RABBITMQ_4
    assert select_profile(peer, None, frozenset({"ANONYMOUS-RELAY"})) is profiles.RABBITMQ_3


def test_provider_parameter_overrides_profile() -> None:
    peer = Peer(product="fork of something", version="1")
    assert select_profile(peer, "Artemis") is profiles.ARTEMIS
    with pytest.raises(ConfigurationError, match="broker-j"):
        select_profile(peer, "nonsense")


def test_offered_capabilities_restrict_profile() -> None:
    assert effective_capabilities(profiles.ARTEMIS, frozenset({"DELAYED_DELIVERY", "SHARED-SUBS"})).delayed_delivery
    assert not effective_capabilities(profiles.ARTEMIS, frozenset()).delayed_delivery
    assert not effective_capabilities(profiles.ARTEMIS, frozenset()).shared_subscriptions
    assert not effective_capabilities(profiles.BROKER_J, frozenset({"DELAYED_DELIVERY"})).delayed_delivery


def test_generic_profile_assumes_no_optional_features() -> None:
    capabilities = effective_capabilities(profiles.GENERIC, frozenset({"SHARED-SUBS", "DELAYED_DELIVERY"}))
    optional_features = (
        "transactions",
        "browse",
        "selectors",
        "delayed_delivery",
        "topics",
        "durable_subscriptions",
        "shared_subscriptions",
    )
    assert not any(getattr(capabilities, name) for name in optional_features)
    assert len({row.provider for row in PROFILES}) == len(PROFILES)


@pytest.mark.parametrize("verb", Verb)
def test_modified_outcome_is_not_sent_if_unsupported(verb: Verb) -> None:
    assert state_of(Outcome(verb=verb), profiles.RABBITMQ_3).code != MODIFIED


@pytest.mark.rule("IF-19")
@pytest.mark.parametrize("verb", [Verb.EXPIRE, Verb.RETRY_ELSEWHERE])
@pytest.mark.parametrize("product", PROFILES, ids=lambda product: product.provider)
def test_undeliverable_here_is_sent_only_if_supported(verb: Verb, product: profiles.ProductProfile) -> None:
    """Some brokers defer or do not support modified(failed, undeliverable-here).

    On those brokers an expired message is accepted, because a released message would be redelivered immediately.
    """
    state = state_of(Outcome(verb=verb), product)
    if product.supports_undeliverable_here:
        assert state == modified(failed=True, undeliverable=True)
    else:
        assert state != modified(failed=True, undeliverable=True)
        assert verb is not Verb.EXPIRE or state.code == ACCEPTED


def test_service_bus_is_detected_by_host_name() -> None:
    """Service Bus does not send its product name."""
    url = "amqps://shop.servicebus.windows.net"
    assert parse_endpoint(parse_url(url)).provider == "service-bus"
    assert parse_endpoint(parse_url(f"{url}?provider=generic")).provider == "generic"
    assert parse_endpoint(parse_url("amqps://localhost")).provider is None


# -- subscriptions ------------------------------------------------------------------------------------------------------


def spec(kind: str, name: str = "news") -> ReceiverSpec:
    return ReceiverSpec(destination=Topic("t"), kind=kind, name=name)  # type: ignore[arg-type]


def test_shared_subscription_link_names_follow_jms_mapping() -> None:
    with_id = LinkNames(has_client_id=True)
    assert [with_id.acquire(spec("shared_durable")) for _ in range(3)] == ["news", "news|2", "news|3"]
    assert [with_id.acquire(spec("shared", "live")) for _ in range(2)] == ["live|volatile1", "live|volatile2"]
    without_id = LinkNames(has_client_id=False)
    assert [without_id.acquire(spec("shared_durable")) for _ in range(2)] == ["news|global", "news|global2"]
    assert without_id.acquire(spec("shared")) == "news|global-volatile1"
    with_id.release("news|2")
    assert with_id.acquire(spec("shared_durable")) == "news|2"


def test_queue_and_topic_addresses_use_product_prefixes() -> None:
    address_format = profiles.RABBITMQ_3.address_format
    assert (address_format.address(Queue("a")), address_format.address(Topic("a"))) == ("/queue/a", "/topic/a")
    assert (address_format.uri("/queue/a", 1), address_format.uri("/topic/a", 0)) == ("queue:///a", "topic:///a")


def test_existing_queue_address_is_product_specific() -> None:
    address_format = select_profile(Peer(product="RabbitMQ", version="3.10.8"), None).address_format
    assert address_format.existing_queue_address(Queue("q")) == "/amq/queue/q"
    assert address_format.existing_queue_address(Queue("/queue/q")) == "/amq/queue/q"
    assert address_format.existing_queue_address(Topic("q")) is None
    assert address_format.uri("/amq/queue/q", 0) == "queue:///q"
    assert (
        select_profile(Peer(product="apache-activemq-artemis", version="2.40.0"), None).address_format.existing_queue_address(
            Queue("q")
        )
        is None
    )


@pytest.mark.parametrize(
    ("address", "uri"),
    [("queue://tags", "queue:///tags"), ("tags", "queue:///tags"), ("temp-queue://ID:1", "queue:///temp-queue://ID:1")],
)
def test_queue_on_classic_has_one_name(address, uri):
    assert profiles.CLASSIC.address_format.uri(address, 0) == uri


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize(("container_id", "instance"), [("rabbit@first", None), ("shop-eu", "container:shop-eu")])
def test_only_a_named_rabbitmq_cluster_has_an_id_for_all_its_nodes(container_id, instance):
    assert profiles.RABBITMQ_4.instance_of(container_id) == instance
