"""Checks a send to Artemis's `ADDRESS::QUEUE`, for every client of that broker.

Artemis confirms and discards such a message if the queue is a subscription or belongs to another address.
A divert, an acceptor's prefix or a wildcard can still lead to another address's queue. A client cannot tell those from a
misspelling, so the URL parameter `check_addresses=no` turns the comparison of addresses off.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from jmsclient.destination import Destination, Queue, display_name
from jmsclient.errors import InvalidSelectorError, JmsClientError
from jmsclient.message import Content
from jmsclient.message.dead_letter import DeadLetterRecord
from jmsclient.selector import Selector, compile_selector
from jmsclient.selector.misreadings import Misreading
from jmsclient.selector.rewording import reword
from jmsclient.transport.brokers.origin import origin_of, subscription_queue_of
from jmsclient.transport.contract import NotAQueueError
from jmsclient.transport.subscriptions import without_suffix

SEPARATOR: Final = "::"
TEMPORARY_NAME: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
"""The name of a temporary destination. Neither a link nor the address listing has a flag for one."""
LinkRole = Literal["browse", "subscribe", "send"]
Probe = Callable[[LinkRole, str], str]
"""Opens and closes an AMQP link to a name. Returns the broker's reason for refusing it, or an empty string."""

# Artemis's texts for a refused AMQP link.
OTHER_ADDRESS: Final = "does not exist for address"
OTHER_ROUTING_TYPE: Final = "Incorrect Routing Type"
_OTHER_KIND: Final = ("not configured for queue", "not configured for topic", OTHER_ROUTING_TYPE)
_NO_QUEUE_TO_SEND_TO: Final = "AMQ119002"
_NO_ADDRESS_TO_READ: Final = "AMQ119010"
_FOUND_BUT_FORBIDDEN: Final = re.compile(r"permission='(BROWSE|CONSUME|SEND|CREATE_NON_DURABLE_QUEUE)'")
"""Artemis checks these permissions only after it has checked the kind, and has created a missing queue or topic."""

_STRING: Final = re.compile(r"'[^']*'")
_FILTER_WORD: Final = re.compile(rf"AMQDurable\s*(?P<operator>=|<>)\s*'(?P<non>NON_)?DURABLE'|{_STRING.pattern}|\w+")
_JMS_HEADERS: Final = {"AMQPriority": "JMSPriority", "AMQTimestamp": "JMSTimestamp"}
_OLD_QUEUE_PREFIX: Final = "jms.queue."


class QueueDefinition(NamedTuple):
    """What the broker reports about a queue."""

    address: str
    is_subscription: bool
    selector: str | None


class SubscriptionAsQueueError(NotAQueueError):
    """`TOPIC::QUEUE` names a subscription, which only a send to a topic can reach."""

    @classmethod
    def of(cls, destination: Destination) -> SubscriptionAsQueueError:
        """Create the error for this destination."""
        return cls(
            f"{display_name(destination)} is not a queue but a topic's subscription, so Artemis would discard the message; "
            f"send to topic:///{destination.name}. `dead-letters retry` and `in-doubt decide` reach it by this name "
            "with management permissions, or through artemis://"
        )


def check_listed(destination: Destination, queue: QueueDefinition, *, check_addresses: bool) -> None:
    """Raise NotAQueueError unless a sender of the kind "queue" reaches this queue."""
    if check_addresses:
        check_address(destination, queue.address)
    if queue.is_subscription:
        raise SubscriptionAsQueueError.of(destination)


def check_by_probing(
    destination: Destination, probe: Probe, find_queue: Callable[[str], QueueDefinition | None], *, check_addresses: bool
) -> bool:
    """Do what `check_listed` does, even if `find_queue` may not list queues. Return False if the queue's kind stays unknown.

    The first probe creates a missing queue, as a send would. No other queue is created, and no address changes its kind.
    """
    address, _, name = destination.name.partition(SEPARATOR)
    if "?" in name:  # a consumer's name ends there, so a probe would create another queue
        return True
    if "?" in address or destination.name.endswith(SEPARATOR):  # Artemis would even close the connection for the second
        raise NotAQueueError(f"{display_name(destination)} names no queue in the form ADDRESS{SEPARATOR}QUEUE")

    refusal = probe("browse", destination.name)
    is_on_other_address = OTHER_ADDRESS in refusal
    if not is_on_other_address and not _may_be_subscription(destination, probe, refusal):
        return True
    if listed := find_queue(name):
        check_listed(destination, listed, check_addresses=check_addresses)
        return True
    if is_on_other_address:
        _check_unlisted_on_other_address(destination, probe, check_addresses=check_addresses)
        return True
    return _check_unlisted_on_own_address(destination, probe)


def _may_be_subscription(destination: Destination, probe: Probe, browser_refusal: str) -> bool:
    """Return whether the queue exists and admits a topic's consumer. If it is missing, the broker refuses the sender too."""
    return was_found(browser_refusal) and not is_other_kind(probe("subscribe", destination.name))


def _check_unlisted_on_own_address(destination: Destination, probe: Probe) -> bool:
    """Raise SubscriptionAsQueueError if the queue is a subscription. Return False if its kind stays unknown.

    A queue's bare name shows its kind, but leaves an empty address. Older brokers tell only a browser.
    """
    name = destination.name.partition(SEPARATOR)[2]
    refusal = probe("send", name)
    if _NO_QUEUE_TO_SEND_TO in refusal or OTHER_ROUTING_TYPE in probe("browse", name):
        raise SubscriptionAsQueueError.of(destination)
    return "permission='CREATE_" not in refusal


def _check_unlisted_on_other_address(destination: Destination, probe: Probe, *, check_addresses: bool) -> None:
    """Raise NotAQueueError unless the queue is that of a matching wildcard. Without `check_addresses`, only for a subscription."""
    address, _, name = destination.name.partition(SEPARATOR)
    if check_addresses:
        check_address(destination, name)  # a consumer with a wildcard names its queue like its address
    elif not _reaches(address, name) and is_known_subscription(probe, name):
        raise SubscriptionAsQueueError.of(destination)


def is_known_subscription(probe: Probe, name: str) -> bool:
    """Return whether a queue's bare name shows a subscription. It shows nothing unless an address of that name can be created."""
    sender_refusal = probe("send", name)
    browser_refusal = probe("browse", name)
    return OTHER_ROUTING_TYPE in browser_refusal or (
        _NO_QUEUE_TO_SEND_TO in sender_refusal and _NO_ADDRESS_TO_READ not in browser_refusal
    )


def check_address(destination: Destination, queue_address: str) -> None:
    """Raise NotAQueueError unless `ADDRESS::QUEUE` reaches a queue that belongs to `queue_address`, which may have wildcards."""
    address, _, name = destination.name.partition(SEPARATOR)
    if not _reaches(address, queue_address):
        raise NotAQueueError(
            f"{display_name(destination)}: the queue {name!r} belongs to another address, so Artemis may discard the message; "
            f"check the name before {SEPARATOR!r}. If a divert, an acceptor's prefix or a wildcard leads to that queue, "
            "add check_addresses=no to the broker's URL"
        )


def is_on_other_address(destination: Destination, queue: QueueDefinition) -> bool:
    """Return whether a send to this queue's bare name misses it, unless a divert leads there."""
    return not _reaches(destination.name, queue.address)


def unrouted_name_error(destination: Destination, queue: QueueDefinition) -> NotAQueueError:
    """Return the error for a send to the bare name of a queue that `is_on_other_address`, if that name leads nowhere else."""
    name = f"{'topic:///' if queue.is_subscription else ''}{queue.address}{SEPARATOR}{destination.name}"
    return NotAQueueError(
        f"the queue {display_name(destination)} belongs to the address {queue.address!r}, so Artemis would discard a message "
        f"for its bare name; send to {name!r}. If a divert leads to that queue, add check_addresses=no to the broker's URL"
    )


def _reaches(address: str, queue_address: str) -> bool:
    return any(matches_wildcard(queue_address, spelling) for spelling in (address, address.removeprefix(_OLD_QUEUE_PREFIX)))


def matches_wildcard(pattern: str, address: str) -> bool:
    """Return whether an address matches a pattern, in which `*` is one word and `#` is any number of words.

    A message can name the pattern, so this avoids a regular expression, which many wildcards would make slow.
    """
    words = address.split(".")
    ends = {0}  # the numbers of words that the pattern so far can match
    for part in pattern.split("."):
        if part == "#" and ends:
            ends = set(range(min(ends), len(words) + 1))
        else:
            ends = {end + 1 for end in ends if end < len(words) and part in ("*", words[end])}
    return len(words) in ends


def check_selectors(destination: Destination, selectors: Sequence[str | None], messages: Sequence[Content]) -> None:
    """Raise NotAQueueError if one of the messages matches none of the selectors of the destination's queues."""
    filters = [(_compile_filter(selector), _has_bare_negation(selector)) for selector in selectors]
    for message in messages:
        # Artemis misreads a bare NOT, so a match proves nothing unless the queue has accepted this message before.
        if any(matches(message) and (not is_misread or _came_from(destination, message)) for matches, is_misread in filters):
            continue
        problem = f"{display_name(destination)} has a filter that may discard the message"
        if misread := next(filter(_has_bare_negation, selectors), None):
            problem += f", because Artemis applies NOT only to the next value of {misread!r}"
        raise NotAQueueError(problem)


def _has_bare_negation(queue_filter: str | None) -> bool:
    selector = jms_selector(queue_filter)
    return selector is not None and reword(selector.text, Misreading.BARE_NOT) != selector.text


def _came_from(destination: Destination, message: Content) -> bool:
    """Return whether the message is a dead letter of this queue or subscription."""
    address, _, name = destination.name.rpartition(SEPARATOR)
    try:
        origin = subscription_queue_of(message) or origin_of(message).destination
    except JmsClientError:
        return False
    if isinstance(origin, Queue) or SEPARATOR in origin.name:
        return origin.name.rpartition(SEPARATOR)[2] == name  # a queue's name is unique on its broker
    # A worker records the topic and the trigger's subscription, but not the name of the broker's queue.
    subscription = DeadLetterRecord.read(message.properties()).subscription
    return origin.name == address and subscription is not None and _is_queue_of(subscription, name)


def _is_queue_of(subscription: str, queue_name: str) -> bool:
    """Return whether this is Artemis's name for the queue of a trigger's subscription, which may begin with a client id."""
    client_id = "" if queue_name.endswith(":global") else r"(.+\.)?"
    name = queue_name.removesuffix(":global").replace("\\.", ".")  # only some clients escape dots
    return any(re.fullmatch(client_id + re.escape(subscription), spelling) for spelling in (name, without_suffix(name)))


def jms_selector(queue_filter: str | None) -> Selector | None:
    """Compile a filter, in which Artemis has renamed the headers. Return None if it is empty or goes beyond JMS."""
    text = _FILTER_WORD.sub(_jms_spelling, queue_filter or "")
    if "AMQ" in _STRING.sub("", text):
        return None
    try:
        return compile_selector(text or None)
    except InvalidSelectorError:
        return None


def _jms_spelling(word: re.Match[str]) -> str:
    if word["operator"]:
        return f"JMSDeliveryMode {word['operator']} '{word['non'] or ''}PERSISTENT'"
    return _JMS_HEADERS.get(word[0], word[0])


def _compile_filter(queue_filter: str | None) -> Callable[[Content], bool]:
    """Return a test for a queue's filter. An empty filter matches every message, and one that goes beyond JMS matches none."""
    selector = jms_selector(queue_filter)
    return (lambda _: not queue_filter) if selector is None else selector


def was_found(refusal: str) -> bool:
    """Return whether a probe has found its queue or topic."""
    return not refusal or _FOUND_BUT_FORBIDDEN.search(refusal) is not None


def is_other_kind(refusal: str) -> bool:
    """Return whether a probe took a queue for a topic, or a topic for a queue."""
    return any(text in refusal for text in _OTHER_KIND)
