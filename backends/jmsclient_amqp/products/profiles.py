"""One behaviour profile per broker product, selected by the name and version in the broker's open frame.

Differences between brokers belong here. The capabilities that the peer offers narrow the profile, and the URL's `provider`
overrides which profile is used.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from jmsclient.errors import ConfigurationError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Peer
from jmsclient_amqp.products.addresses import AddressFormat

_COMMON_CAPABILITIES: Final = Capabilities(
    take_on_arrival=True,
    release_without_count=True,
    delivery_count="exact",
    count_after_loss="unspecified",
    close_returns_unsettled="at_session_end",
    drain="yes",
    hidden_moves=True,
    refusal_ends_send=False,
)


@dataclass(frozen=True, kw_only=True, slots=True)
class ProductProfile:
    """One row. `products` are how the names in the open frame begin, in lower case; `offers` is a capability that tells it from the
    next row of that name."""

    provider: str
    name_prefixes: tuple[str, ...] = ()
    required_capability: str | None = None
    capabilities: Capabilities
    dead_letters: str | None = "DLQ"
    """The queue for what failed, unless somebody says otherwise. None: it keeps that apart, and has the reason with it."""
    address_format: AddressFormat = field(default_factory=AddressFormat)
    modified: bool = True
    """The broker takes the outcome modified; where it does not, what failed is released."""
    supports_undeliverable_here: bool = True
    """What is modified as undeliverable here, it gives to others. Otherwise it takes no modified, or puts such a message aside."""
    first_acquirer: bool = False
    """The broker tells by the flag first-acquirer, not by a count, whether a message was delivered before."""
    counts: bool = True
    """The count in the header is to be believed."""
    confirms_link_close: bool = True
    """A closed link is closed by it too; otherwise it only detaches."""
    end_timeout: float | None = None
    """Seconds after which the end of a session or connection counts as answered; None: it is always answered."""
    needs_queue_declaration: bool = False
    """The broker makes no queue by itself, and answers questions about queues on a pair of links (`declared_queues.py`)."""
    single_session: bool = False
    """The broker ends a connection that begins a second session, and need not say so when it opens."""
    session_per_receiver: bool = False
    """What was on its way when a link was closed comes back only when the session ends: so each receiver has its own."""
    refuses_by_ending_session: bool = False
    """A link that it does not want, or a message, it refuses by ending the session."""
    durable_queues: bool = False
    """A queue lives on where the terminus says so, and is otherwise gone with a restart."""
    temporary_destinations: bool = True
    """The broker makes temporary destinations."""
    no_local: bool = True
    """The broker leaves out what the same connection published where it says so; otherwise it says so and does not."""
    releases_unheard: bool = False
    """What is sent to a topic that nobody listens to it releases; elsewhere that is accepted, and gone."""
    queue_check: Literal["attach", "browse"] | None = None
    """How to verify a queue on a broker that confirms unrouted messages: attach a new sender, or also a browser."""
    dead_letters_non_persistent: bool = True
    """A rejected non-persistent message goes to the dead letter queue too; otherwise the broker deletes it."""
    counts_down: bool = False
    """The time to live in the header of what it delivers is what is left of it; otherwise it is as it was sent."""
    delays_if_offered: bool = False
    """The broker delivers later if it offers DELAYED_DELIVERY."""
    drain_flushes_presettled: bool = False
    """After a drain, all that it has settled on a pre-settled link has arrived: so closing one loses nothing on its way."""
    keeps_returned: bool = False
    """What is given back waits for demand of the same link, and goes to others only when that is closed."""
    peek_lock: bool = False
    """Service Bus conventions: every message is stored, shows its lock's expiry, and takes a dead letter reason in an info map."""
    requeues_asynchronously: bool = False
    """Asked for more right after messages came back, it may send one that was behind them: so it is asked when it has processed
    that."""
    forgets_what_it_sent: bool = False
    """Demand that comes while messages are on their way it counts in full, and sends that many too many: so it is asked for more
    only when all that it was asked for has come."""


ARTEMIS: Final = ProductProfile(
    provider="artemis",
    name_prefixes=("apache-activemq-artemis",),
    capabilities=replace(
        _COMMON_CAPABILITIES,
        reject="dead_letter",
        hidden_moves=False,
        transactions=True,
        browse=True,
        selectors=True,
        priorities=True,
        topics=True,
        durable_subscriptions=True,
        shared_subscriptions=True,
        administration=True,
    ),
    delays_if_offered=True,
    drain_flushes_presettled=True,
    requeues_asynchronously=True,
    queue_check="browse",
)
BROKER_J: Final = ProductProfile(
    provider="broker-j",
    name_prefixes=("apache qpid broker-j",),
    capabilities=replace(
        _COMMON_CAPABILITIES,
        count_after_loss="raised",
        reject="until_limit",
        order_of_mixed_persistence=False,  # what needs no store overtakes what does
        transactions=True,
        browse=True,
        selectors=True,
        topics=True,
        durable_subscriptions=True,
        shared_subscriptions=True,
        administration=True,
    ),
    counts_down=True,
    queue_check="attach",
    drain_flushes_presettled=True,
)
CLASSIC: Final = ProductProfile(
    provider="activemq",
    name_prefixes=("activemq",),
    capabilities=replace(
        _COMMON_CAPABILITIES,
        release_without_count=False,
        delivery_count="none",  # it counts what was released, and forgets what failed when its link is closed
        reject="dead_letter",
        move_marker="originalExpiration",
        drain="may_miss",
        order_of_mixed_persistence=False,
        transactions=True,
        browse=True,
        selectors=True,
        topics=True,
        durable_subscriptions=True,
    ),
    dead_letters="ActiveMQ.DLQ",
    dead_letters_non_persistent=False,
    address_format=AddressFormat(topic_prefix="topic://"),
    counts=False,
    delays_if_offered=True,
    keeps_returned=True,
)
RABBITMQ_3: Final = ProductProfile(
    provider="rabbitmq",
    name_prefixes=("rabbitmq",),
    capabilities=replace(
        _COMMON_CAPABILITIES,
        release_without_count=False,
        delivery_count="derived",
        count_after_loss="raised",
        reject="discard",
        drain="no",
        topics=True,
    ),
    address_format=AddressFormat(
        queue_prefix="/queue/", topic_prefix="/topic/", existing_prefix="/amq/queue/", exchange_prefix="/exchange/"
    ),
    modified=False,
    supports_undeliverable_here=False,
    first_acquirer=True,
    confirms_link_close=False,
    end_timeout=1.0,  # one end in a hundred is swallowed
    session_per_receiver=True,
    refuses_by_ending_session=True,
    forgets_what_it_sent=True,
    durable_queues=True,
    queue_check="attach",  # declares the queue again if it was deleted
    temporary_destinations=False,
    no_local=False,
)
RABBITMQ_4: Final = ProductProfile(
    provider="rabbitmq-4",
    name_prefixes=("rabbitmq",),
    required_capability="LINK_PAIR_V1_0",
    capabilities=replace(
        _COMMON_CAPABILITIES,
        count_after_loss="raised",
        reject="dead_letter",
        hidden_moves=False,
        topics=True,
        durable_subscriptions=True,
        shared_subscriptions=True,
        administration=True,
    ),
    address_format=AddressFormat(
        queue_prefix="/queues/", topic_prefix="/exchanges/amq.topic/", percent_encoded=True, exchange_prefix="/exchanges/"
    ),
    supports_undeliverable_here=False,
    session_per_receiver=True,  # so that a refusal ends nothing else
    refuses_by_ending_session=True,
    needs_queue_declaration=True,
    releases_unheard=True,
    no_local=False,
)
GENERIC: Final = ProductProfile(
    provider="generic",
    capabilities=replace(_COMMON_CAPABILITIES, reject="discard", order_of_mixed_persistence=False),
    counts_down=True,  # as the standard has it
)
SERVICE_BUS: Final = replace(
    GENERIC,
    provider="service-bus",
    capabilities=replace(
        GENERIC.capabilities, reject="dead_letter", release_without_count=False, hold_limit=60.0
    ),  # the default lock duration, until a message shows the real one
    dead_letters=None,
    peek_lock=True,
    supports_undeliverable_here=False,
)
"""Azure Service Bus does not say its name; `settings.py` knows it by its host. This row is from its documentation, not tested."""
_DOCUMENTED_CAPABILITIES: Final = replace(GENERIC.capabilities, delivery_count="none", topics=True)
IBM_MQ: Final = replace(
    GENERIC,
    provider="ibm-mq",
    capabilities=replace(_DOCUMENTED_CAPABILITIES, browse=True, durable_subscriptions=True),
    counts=False,  # what it sends as a count is what the sender wrote, never the backout count
    single_session=True,
)
"""This row and the next two are from the makers' documentation, not tried; the URL names them, for their own word is not known."""
UNIVERSAL_MESSAGING: Final = replace(
    GENERIC, provider="universal-messaging", capabilities=_DOCUMENTED_CAPABILITIES, counts=False, single_session=True
)
SOLACE: Final = replace(
    GENERIC,
    provider="solace",
    capabilities=replace(GENERIC.capabilities, topics=True),
    address_format=AddressFormat(queue_prefix="queue://", topic_prefix="topic://"),
)
PROFILES: Final = (
    ARTEMIS, BROKER_J, CLASSIC, RABBITMQ_4, RABBITMQ_3, SERVICE_BUS, IBM_MQ, UNIVERSAL_MESSAGING, SOLACE, GENERIC,
)  # fmt: skip


def select_profile(peer: Peer, override: str | None, offered: frozenset[str] = frozenset()) -> ProductProfile:
    """The row of a peer. Raises ConfigurationError for an override that names none."""
    if override is not None:
        for product in PROFILES:
            if product.provider == override.lower():
                return _for_version(product, peer.version)
        raise ConfigurationError(f"provider={override!r}: expected one of {', '.join(profile.provider for profile in PROFILES)}")
    for product in PROFILES:
        name_matches = product.name_prefixes and peer.product.lower().startswith(product.name_prefixes)
        if name_matches and (product.required_capability is None or product.required_capability in offered):
            return _for_version(product, peer.version)
    return GENERIC


def _for_version(product: ProductProfile, version: str) -> ProductProfile:
    """Add the default consumer timeout, which RabbitMQ applies to AMQP 1.0 since version 4.3."""
    if product is RABBITMQ_4 and [int(part) for part in re.findall(r"\d{1,6}", version)[:2]] >= [4, 3]:
        return replace(product, capabilities=replace(product.capabilities, hold_limit=1800.0))
    return product


def effective_capabilities(product: ProductProfile, offered: frozenset[str], declare: str = "quorum") -> Capabilities:
    """What this connection can do, where missing queues are made of the type `declare`."""
    capabilities = product.capabilities
    if product.needs_queue_declaration and declare == "classic":  # such a queue keeps no count
        capabilities = replace(capabilities, release_without_count=False, delivery_count="derived")
    if product.delays_if_offered and "DELAYED_DELIVERY" in offered:
        capabilities = replace(capabilities, delayed_delivery=True)
    if "SHARED-SUBS" not in offered and not product.needs_queue_declaration:
        capabilities = replace(capabilities, shared_subscriptions=False)
    return capabilities
