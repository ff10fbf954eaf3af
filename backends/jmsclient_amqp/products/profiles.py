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
from jmsclient_amqp.products.addresses import Naming

_COMMON: Final = Capabilities(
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
class Product:
    """One row. `products` are how the names in the open frame begin, in lower case; `offers` is a capability that tells it from the
    next row of that name."""

    provider: str
    products: tuple[str, ...] = ()
    offers: str | None = None
    capabilities: Capabilities
    dead_letters: str | None = "DLQ"
    """The queue for what failed, unless somebody says otherwise. None: it keeps that apart, and has the reason with it."""
    naming: Naming = field(default_factory=Naming)
    modified: bool = True
    """The broker takes the outcome modified; where it does not, what failed is released."""
    elsewhere: bool = True
    """What is modified as undeliverable here, it gives to others. Otherwise it takes no modified, or puts such a message aside."""
    first_acquirer: bool = False
    """The broker tells by the flag first-acquirer, not by a count, whether a message was delivered before."""
    counts: bool = True
    """The count in the header is to be believed."""
    answers_close: bool = True
    """A closed link is closed by it too; otherwise it only detaches."""
    end_patience: float | None = None
    """Seconds after which the end of a session or connection counts as answered; None: it is always answered."""
    declares: bool = False
    """The broker makes no queue by itself, and answers questions about queues on a pair of links (`declared_queues.py`)."""
    one_session: bool = False
    """The broker ends a connection that begins a second session, and need not say so when it opens."""
    session_per_receiver: bool = False
    """What was on its way when a link was closed comes back only when the session ends: so each receiver has its own."""
    refuses_by_end: bool = False
    """A link that it does not want, or a message, it refuses by ending the session."""
    durable_queues: bool = False
    """A queue lives on where the terminus says so, and is otherwise gone with a restart."""
    temporary: bool = True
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
    delayed_by_offer: bool = False
    """The broker delivers later if it offers DELAYED_DELIVERY."""
    settles_what_arrives: bool = False
    """After a drain, all that it has settled on a pre-settled link has arrived: so closing one loses nothing on its way."""
    keeps_returned: bool = False
    """What is given back waits for demand of the same link, and goes to others only when that is closed."""
    peek_lock: bool = False
    """Service Bus conventions: every message is stored, shows its lock's expiry, and takes a dead letter reason in an info map."""
    sorts_late: bool = False
    """Asked for more right after messages came back, it may send one that was behind them: so it is asked when it has processed
    that."""
    forgets_what_it_sent: bool = False
    """Demand that comes while messages are on their way it counts in full, and sends that many too many: so it is asked for more
    only when all that it was asked for has come."""


ARTEMIS: Final = Product(
    provider="artemis",
    products=("apache-activemq-artemis",),
    capabilities=replace(
        _COMMON,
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
    delayed_by_offer=True,
    settles_what_arrives=True,
    sorts_late=True,
    queue_check="browse",
)
BROKER_J: Final = Product(
    provider="broker-j",
    products=("apache qpid broker-j",),
    capabilities=replace(
        _COMMON,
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
    settles_what_arrives=True,
)
CLASSIC: Final = Product(
    provider="activemq",
    products=("activemq",),
    capabilities=replace(
        _COMMON,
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
    naming=Naming(topic_prefix="topic://"),
    counts=False,
    delayed_by_offer=True,
    keeps_returned=True,
)
RABBITMQ_3: Final = Product(
    provider="rabbitmq",
    products=("rabbitmq",),
    capabilities=replace(
        _COMMON,
        release_without_count=False,
        delivery_count="derived",
        count_after_loss="raised",
        reject="discard",
        drain="no",
        topics=True,
    ),
    naming=Naming(queue_prefix="/queue/", topic_prefix="/topic/", existing_prefix="/amq/queue/", exchange_prefix="/exchange/"),
    modified=False,
    elsewhere=False,
    first_acquirer=True,
    answers_close=False,
    end_patience=1.0,  # one end in a hundred is swallowed
    session_per_receiver=True,
    refuses_by_end=True,
    forgets_what_it_sent=True,
    durable_queues=True,
    queue_check="attach",  # declares the queue again if it was deleted
    temporary=False,
    no_local=False,
)
RABBITMQ_4: Final = Product(
    provider="rabbitmq-4",
    products=("rabbitmq",),
    offers="LINK_PAIR_V1_0",
    capabilities=replace(
        _COMMON,
        count_after_loss="raised",
        reject="dead_letter",
        hidden_moves=False,
        topics=True,
        durable_subscriptions=True,
        shared_subscriptions=True,
        administration=True,
    ),
    naming=Naming(queue_prefix="/queues/", topic_prefix="/exchanges/amq.topic/", encoded=True, exchange_prefix="/exchanges/"),
    elsewhere=False,
    session_per_receiver=True,  # so that a refusal ends nothing else
    refuses_by_end=True,
    declares=True,
    releases_unheard=True,
    no_local=False,
)
GENERIC: Final = Product(
    provider="generic",
    capabilities=replace(_COMMON, reject="discard", order_of_mixed_persistence=False),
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
    elsewhere=False,
)
"""Azure Service Bus does not say its name; `settings.py` knows it by its host. This row is from its documentation, not tested."""
_DOCUMENTED: Final = replace(GENERIC.capabilities, delivery_count="none", topics=True)
IBM_MQ: Final = replace(
    GENERIC,
    provider="ibm-mq",
    capabilities=replace(_DOCUMENTED, browse=True, durable_subscriptions=True),
    counts=False,  # what it sends as a count is what the sender wrote, never the backout count
    one_session=True,
)
"""This row and the next two are from the makers' documentation, not tried; the URL names them, for their own word is not known."""
UNIVERSAL_MESSAGING: Final = replace(
    GENERIC, provider="universal-messaging", capabilities=_DOCUMENTED, counts=False, one_session=True
)
SOLACE: Final = replace(
    GENERIC,
    provider="solace",
    capabilities=replace(GENERIC.capabilities, topics=True),
    naming=Naming(queue_prefix="queue://", topic_prefix="topic://"),
)
TABLE: Final = (
    ARTEMIS, BROKER_J, CLASSIC, RABBITMQ_4, RABBITMQ_3, SERVICE_BUS, IBM_MQ, UNIVERSAL_MESSAGING, SOLACE, GENERIC,
)  # fmt: skip


def product_of(peer: Peer, override: str | None, offered: frozenset[str] = frozenset()) -> Product:
    """The row of a peer. Raises ConfigurationError for an override that names none."""
    if override is not None:
        for product in TABLE:
            if product.provider == override.lower():
                return _for_version(product, peer.version)
        raise ConfigurationError(f"provider={override!r}: expected one of {', '.join(one.provider for one in TABLE)}")
    for product in TABLE:
        named = product.products and peer.product.lower().startswith(product.products)
        if named and (product.offers is None or product.offers in offered):
            return _for_version(product, peer.version)
    return GENERIC


def _for_version(product: Product, version: str) -> Product:
    """Add the default consumer timeout, which RabbitMQ applies to AMQP 1.0 since version 4.3."""
    if product is RABBITMQ_4 and [int(part) for part in re.findall(r"\d{1,6}", version)[:2]] >= [4, 3]:
        return replace(product, capabilities=replace(product.capabilities, hold_limit=1800.0))
    return product


def capabilities_of(product: Product, offered: frozenset[str], declare: str = "quorum") -> Capabilities:
    """What this connection can do, where missing queues are made of the type `declare`."""
    capabilities = product.capabilities
    if product.declares and declare == "classic":  # such a queue keeps no count
        capabilities = replace(capabilities, release_without_count=False, delivery_count="derived")
    if product.delayed_by_offer and "DELAYED_DELIVERY" in offered:
        capabilities = replace(capabilities, delayed_delivery=True)
    if "SHARED-SUBS" not in offered and not product.declares:
        capabilities = replace(capabilities, shared_subscriptions=False)
    return capabilities
