"""Retries or drops the dead letters that an operator has selected in the console (TR-70, OP-11)."""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial

from jmsclient.destination import Destination
from jmsclient.history.decisions import ALREADY_HANDLED
from jmsclient.message import Message
from jmsclient.operations.action_results import DONE, ActionResult, refused
from jmsclient.operations.console.dead_letter_index import identify, owner_of
from jmsclient.operations.console.dead_letter_keys import DeadLetterKeys
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.keys import MessageKey
from jmsclient.operations.console.text import short_name
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.operations.dead_letters import DeadLetterRetry, park_for_trigger
from jmsclient.operations.trigger_evidence import TriggerEvidence
from jmsclient.system.shell import command_line

CONTENTION_TIMEOUT = 10.0
"""Seconds without progress for which an action waits for the dead letters that another consumer may be holding."""
MAX_SEARCH_DELAY = 1.0
"""The longest wait before another search. The wait is random, so that two consoles stop dividing the queue between them."""


def settle_dead_letters(
    deployment: Deployment,
    queue: str,
    keys: Sequence[MessageKey],
    *,
    retry_by: str | None,
    dropped_keys: DeadLetterKeys,
    target: Destination | None = None,
) -> Iterator[tuple[MessageKey, ActionResult]]:
    """Requeue these dead letters on behalf of the user `retry_by`. If that is None, drop them with their `dropped_keys`.

    A search hides the messages that it has passed from other consumers. So a message counts as missing only after a second search,
    during which no other consumer has held any.
    """
    missing = Counter(keys)
    deadline = time.monotonic() + CONTENTION_TIMEOUT
    is_repeat = False
    while True:
        with DeadLetterQueue(deployment.connection(), deployment.destination(queue)) as letters:
            messages = letters.find(partial(_take, missing, queue), missing.total())
            is_contended = missing.total() > 0 and letters.is_contended()
            for message, result in _settle(deployment, letters, messages, retry_by, dropped_keys, target):
                yield identify(queue, message)[0], result
        if messages:
            deadline = time.monotonic() + CONTENTION_TIMEOUT
        if not missing.total() or (is_repeat and not (messages or is_contended)) or time.monotonic() > deadline:
            break
        is_repeat = True
        if is_contended or messages:
            time.sleep(random.uniform(0.0, MAX_SEARCH_DELAY))  # noqa: S311
    held = f"another consumer holds messages of {short_name(queue)}, and may have this one; try again later"
    yield from ((key, refused(held if is_contended else ALREADY_HANDLED)) for key in +missing)


def _take(missing: Counter[MessageKey], queue: str, message: Message) -> bool:
    """Return whether a message is still missing, and count it as found."""
    key = identify(queue, message)[0]
    if is_missing := missing[key] > 0:
        missing[key] -= 1
    return is_missing


def _settle(
    deployment: Deployment,
    letters: DeadLetterQueue,
    found: Sequence[Message],
    retry_by: str | None,
    dropped_keys: DeadLetterKeys,
    target: Destination | None,
) -> Iterator[tuple[Message, ActionResult]]:
    messages = []
    owner = owner_of(deployment)
    for message in found:
        if owner.owns(message):
            messages.append(message)
        elif service := owner.other_service(message):
            yield message, refused(f"it failed in service {service!r}; use the console of that service")
        else:
            advice = f"if it is this service's, use {command_line('dead-letters')} with --assume-ours"
            yield message, refused(f"it came from a topic or stream, and its service is unknown; {advice}")
    if retry_by is None:
        for group in letters.batches(messages):
            dropped_keys.forget(group)
            letters.drop(group)
            yield from ((message, DONE) for message in group)
    else:
        candidates = [TriggerEvidence(history) for history in deployment.histories().values() if history.durable]
        to_trigger = partial(_park_in_own_history, candidates, retry_by)
        retry = DeadLetterRetry(
            letters=letters, to_trigger=to_trigger, target=target, advice="choose “Retry to…” and name its queue"
        )
        yield from ((each.message, each.result) for each in retry.run(messages))


def _park_in_own_history(candidates: Sequence[TriggerEvidence], by: str, message: Message) -> str | None:
    """Park a dead letter from a topic for its trigger, so that other subscribers do not receive it again.

    Only the trigger's own history is used, because its workers do not read the others. Returns None on success, or the reason for
    the failure.
    """
    objections = {candidate: candidate.strict_objection(message) for candidate in candidates}
    if proven := [candidate for candidate, objection in objections.items() if objection is None]:
        own = min(proven, key=lambda candidate: candidate.staleness(message))
        return park_for_trigger(own.history, message, by)
    if objections:
        return "; in another history, ".join(dict.fromkeys(map(str, objections.values())))
    return (
        f"it came from a topic or stream, and this worker has no durable history for it; use {command_line('dead-letters retry')}"
    )
