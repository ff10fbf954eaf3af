"""Builds the source and target for each kind of link, following the AMQP JMS mapping.

The outcomes, and whether the node is a queue or a topic, are always stated explicitly.
"""

from __future__ import annotations

from typing import Final

from jmsclient.destination import Destination
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_amqp.engine.performatives import DURABLE_NONE, DURABLE_UNSETTLED_STATE, Source, Target
from jmsclient_amqp.primitives import Described, encode_map, symbol, symbols, text
from jmsclient_amqp.products.addresses import terminus_capability

SELECTOR: Final = "jms-selector"
NO_LOCAL: Final = "no-local"
_SELECTOR_FILTER: Final = b"\x00" + symbol("apache.org:selector-filter:string")
_NO_LOCAL_FILTER: Final = b"\x00" + symbol("apache.org:no-local-filter:list") + b"\x45"
_NO_LOCAL_DESCRIPTORS: Final = ("apache.org:no-local-filter:list", 0x468C_0000_0003)
_OFFSET: Final = symbol("rabbitmq:stream-offset-spec")
OUTCOMES: Final = symbols(["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"])


def source_of(
    spec: ReceiverSpec,
    address: str,
    *,
    modified: bool,
    global_share: bool = False,
    durable_queue: bool = False,
    offset: bytes | None = None,
) -> Source:
    """Return the source terminus for a receiver.

    Args:
        spec: The destination and options of the receiver.
        address: The node's address on the broker.
        modified: Whether the broker supports the `modified` outcome.
        global_share: Whether a shared subscription has no client id.
        durable_queue: Whether the terminus must be durable for the queue to survive a broker restart.
        offset: The encoded start position in a stream.
    """
    durable = spec.kind in ("durable", "shared_durable")
    capabilities: list[str] = [terminus_capability(spec.destination)]
    if spec.kind in ("shared", "shared_durable"):
        capabilities.append("shared")
        if global_share:
            capabilities.append("global")
    return Source(
        address,
        durable=DURABLE_UNSETTLED_STATE if durable or (durable_queue and spec.kind == "queue") else DURABLE_NONE,
        expiry_policy="never" if durable else "session-end",
        distribution_mode="copy" if spec.kind == "browse" else None,
        filter=_filters(spec, offset),
        outcomes=OUTCOMES if modified else symbols(["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list"]),
        capabilities=symbols(capabilities),
    )


def _filters(spec: ReceiverSpec, offset: bytes | None) -> bytes | None:
    filters: list[bytes] = []
    if spec.selector is not None:
        filters += (symbol(SELECTOR), _SELECTOR_FILTER + text(spec.selector))
    if offset is not None:
        filters += (_OFFSET, b"\x00" + _OFFSET + offset)
    if spec.no_local:
        filters += (symbol(NO_LOCAL), _NO_LOCAL_FILTER)
    return encode_map(filters) if filters else None


def selector_of(source: Source) -> str | None:
    """Return the selector in a source that the broker has sent, or None. The filter's key differs between clients."""
    values = (entry.value for entry in _filters_of(source) if entry.descriptor not in _NO_LOCAL_DESCRIPTORS)
    return next((value for value in values if isinstance(value, str)), None)


def has_no_local(source: Source) -> bool:
    """Return whether a source that the broker has sent has the no-local filter."""
    return any(entry.descriptor in _NO_LOCAL_DESCRIPTORS for entry in _filters_of(source))


def _filters_of(source: Source) -> list[Described]:
    filters = source.filter.values() if isinstance(source.filter, dict) else ()
    return [entry for entry in filters if isinstance(entry, Described)]


def requested_filters(spec: ReceiverSpec) -> frozenset[str]:
    """Return the names of the filters that the broker must echo in its attach."""
    return frozenset(name for name, requested in ((SELECTOR, spec.selector), (NO_LOCAL, spec.no_local)) if requested)


def target_of(destination: Destination, address: str, *, durable_queue: bool = False) -> Target:
    """Return the target terminus for a sender. `durable_queue` has the same meaning as in `source_of`."""
    kind = terminus_capability(destination)
    return Target(
        address,
        durable=DURABLE_UNSETTLED_STATE if durable_queue and kind == "queue" else DURABLE_NONE,
        capabilities=symbols([kind]),
    )


def sender_source(name: str) -> Source:
    """Return the local source terminus of a sending link."""
    return Source(name, outcomes=OUTCOMES)
