"""Names the kinds of trigger and the settings whose effects `jmsclient explain` does not describe."""

from __future__ import annotations

import re
from collections.abc import Iterator

from jmsclient.cli.explanation.fates import Subject
from jmsclient.destination import Persistence, Topic
from jmsclient.trigger.declaration.binding import is_async

ALWAYS = "the broker's own limits, failures and redelivery delays"
STEPS = "delivery.once, whose unfinished step always parks"
EMBEDDED = "the embedded broker, which ends with its process and then loses non-persistent messages, or all without store="
_FACTORY_OPTION = re.compile(r"[?&](set\.[\w.]+)=")


def uncovered_by_url(url: str | None) -> Iterator[str]:
    """Name what the broker's URL adds to the gaps of every trigger. The values of options are left out, because of passwords."""
    if (url or "embedded:").lower().startswith("embedded:"):
        yield EMBEDDED
    elif options := dict.fromkeys(_FACTORY_OPTION.findall(url or "")):
        yield f"the URL's {', '.join(options)}, which can change every line above"


def uncovered_kind(subject: Subject) -> str | None:
    """Name the trigger's kind if it has rules of its own, so that no line applies."""
    trigger = subject.trigger
    if trigger.join is not None:
        return "a trigger that joins messages"
    if trigger.destination.offset is not None:
        return "a trigger on one of RabbitMQ's streams"
    if trigger.consumes_own_dead_letters:
        return "a trigger on its own dead letter queue"
    if trigger.destination.persistence is Persistence.NON and subject.may_read_ahead:
        return "a destination with persistence=NON, whose read ahead can lose even persistent messages"
    return None


def uncovered_settings(subject: Subject) -> Iterator[str]:
    """Name each setting that can change what the lines say, and how."""
    trigger = subject.trigger
    options = trigger.options
    own_middleware = [type(layer).__name__ for layer in trigger.middleware if not type(layer).__module__.startswith("jmsclient.")]
    has_redeliveries = "redeliver" in (trigger.on_error, trigger.in_doubt)
    gaps = {
        "enabled=False, so nothing runs until you enable the trigger": not trigger.enabled,
        f"middleware ({', '.join(own_middleware)}), which can hide or replace errors": own_middleware,
        "messages without a uuid or message id, which the history cannot check": trigger.history is not None
        and trigger.id_from is None,
        "the order of messages without a key": trigger.order_key is not None and not trigger.serial,
        'the order under on_error="redeliver", which depends on the broker': trigger.on_error == "redeliver"
        and (trigger.serial or trigger.order_key is not None),
        "failed commits and database conflicts, which can run the handler again": trigger.transacted or trigger.same_transaction,
        "an async handler that blocks its event loop, which timeout cannot cancel": trigger.timeout is not None
        and is_async(trigger.function),
        "the order of a redelivered message and those that were read ahead": subject.read_ahead().used
        and (trigger.serial or trigger.order_key is not None),
        "sends and failures of on_duplicate": trigger.on_duplicate is not None,
        "a timeout or a cut connection that retry does not list, which is In Doubt": len(set(subject.doubted_interruptions)) > 1,
        "errors of the body_check function": callable(options.body_check),
        "max_deliveries=1, which prevents the reruns above after a redelivery": trigger.max_deliveries == 1,
        "max_run_time, after which a running call counts as killed": options.max_run_time is not None,
        "monitor_tries, after which only you can resume the trigger": options.monitor_tries is not None,
        "rate_limit, which delays retries and stops": trigger.rate_limit is not None,
        "adopt, which can delete the subscription's messages if its settings differ": trigger.adopt is not None,
        "an error_destination that is a topic": isinstance(trigger.error_destination, Topic),
        '"redeliver" on a topic without a subscription, which some brokers cannot do': subject.is_live_feed and has_redeliveries,
        "the order within a batch after a partial failure": trigger.batch > 1 and trigger.serial,
    }
    return (gap for gap, applies in gaps.items() if applies)
