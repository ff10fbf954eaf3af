"""Finds, retries and drops refused outbox messages for the console (TR-82, OP-11). Every call reads the stores."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from jmsclient.destination import Destination, with_display_names
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.keys import MAX_LISTED_KEYS, MessageKey, digest
from jmsclient.operations.console.text import Json, as_text, short_name
from jmsclient.operations.refused_messages import Refusal, redirect, refusals_in

REFUSED = "refused"
"""The kind of a refused message's key, and its state."""


def refusals_by_key(deployment: Deployment) -> dict[MessageKey, Refusal]:
    """Return the oldest refused messages of each outbox queue. Two stores on the same tables yield each message once."""
    refusals = (refusal for store in deployment.outboxes() for refusal in refusals_in(store, MAX_LISTED_KEYS))
    return {
        MessageKey(
            REFUSED, refusal.uuid, refusal.stored.queue.trigger, digest((refusal.stored.queue, refusal.stored.position))
        ): refusal
        for refusal in refusals
    }


def group_of(refusal: Refusal) -> str:
    """Return the id of the group of messages that have the same sender and destination."""
    return digest((refusal.stored.queue.trigger, refusal.destination))


def reason_of(refusal: Refusal) -> str:
    return as_text(with_display_names(refusal.stored.reason))


def group_rows(refusals: dict[MessageKey, Refusal]) -> list[Json]:
    """Return one row per group, largest first. A row lists its keys, so that a bulk action covers only what the operator saw."""
    groups: dict[str, dict[MessageKey, Refusal]] = {}
    for key, refusal in refusals.items():
        groups.setdefault(group_of(refusal), {})[key] = refusal
    return [_group_row(name, members) for name, members in sorted(groups.items(), key=lambda group: -len(group[1]))]


def _group_row(name: str, members: dict[MessageKey, Refusal]) -> Json:
    first = next(iter(members.values()))
    ((text, text_count),) = Counter(map(reason_of, members.values())).most_common(1)
    return {
        "reason": name,
        "destination": short_name(first.destination),
        "trigger": short_name(first.stored.queue.trigger),
        "count": len(members),
        "text": text,
        "text_count": text_count,
        "first": first.stored_at,
        "keys": list(map(str, members)),
    }


def resolve_refusals(
    deployment: Deployment, keys: Collection[MessageKey], *, retry: bool, target: Destination | None
) -> Iterator[tuple[MessageKey, str | None]]:
    """Retry or drop those of the messages that are still refused. Yield each key with None, or with the reason for a failure."""
    selected = {key: refusal for key, refusal in refusals_by_key(deployment).items() if key in keys}
    unreadable = {refusal for refusal, held in redirect(selected.values(), target) if held is None} if target else set()
    for key, refusal in selected.items():
        if refusal in unreadable:
            yield key, "it is unreadable, so its destination cannot be changed"
        else:
            refusal.resolve(retry=retry)
            yield key, None
