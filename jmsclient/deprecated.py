"""Keeps the undocumented names of earlier releases working after they move or are renamed.

The names are added at run time and left out of `dir()`, so editors and type checkers do not suggest them. Using such a name issues
a DeprecationWarning. The library itself uses only the current names.
"""

from __future__ import annotations

import importlib
import sys
import warnings
from collections.abc import Callable
from functools import reduce, wraps
from typing import Any, TypeVar

T = TypeVar("T")

FORWARDERS: dict[str, dict[str, str]] = {
    # Deprecated names of jmsclient.clock and jmsclient.waits
    "jmsclient.clock": {
        "Bell": "jmsclient.clock:Wakeup",
        "LONGEST_WAIT": "jmsclient.clock:MAX_WAIT",
        "SystemBell": "jmsclient.clock:SystemWakeup",
    },
    "jmsclient.clock.Clock": {"bell": "wakeup", "left": "remaining"},
    "jmsclient.clock.Wakeup": {"ring": "wake"},
    "jmsclient.waits": {
        "apart": "jmsclient.concurrency.waits:run_uninterrupted",
        "later": "jmsclient.concurrency.waits:as_steps",
        "on_a_loop": "jmsclient.concurrency.waits:on_event_loop",
        "wait_here": "jmsclient.concurrency.waits:run_blocking",
    },
    "jmsclient.transport.sender": {"SuspectedTooLargeError": "jmsclient.errors:ConnectionLostError"},
    # Deprecated names of the embedded broker
    "jmsclient_embedded.pauses": {
        "at_start": "jmsclient_embedded.pauses:paused_at_startup",
        "refusal": "jmsclient_embedded.pauses:describe_send_pauses",
    },
    "jmsclient_embedded.states": {"SHOWN_AS": "jmsclient_embedded.states:STATE_NAMES"},
    "jmsclient_embedded.states.SettlementRule": {"barred": "excluded", "__init__(barred)": "excluded"},
    # Deprecated names of the JVM backend
    "jmsclient_jvm.receivers.automatic": {"SettledReceiver": "jmsclient_jvm.receivers.automatic:AutoAcknowledgeReceiver"},
    # Deprecated names of the other root modules and of jmsclient.message
    "jmsclient.destination": {"is_nameable": "jmsclient.destination:is_valid_name"},
    "jmsclient.destination._Temporary": {"made_by": "is_owned_by"},
    "jmsclient.errors": {
        "LONGEST_TEXT": "jmsclient.errors:MAX_TEXT_LENGTH",
        "in_words": "jmsclient.errors:describe_error",
        "describe_error(longest)": "max_length",
        "printable(longest)": "max_length",
    },
    "jmsclient.events": {
        "LONGEST_ID": "jmsclient.events:MAX_ID_LENGTH",
        "LONGEST_LINE": "jmsclient.events:MAX_LINE_LENGTH",
        "LONGEST_WARNING": "jmsclient.events:MAX_WARNING_LENGTH",
        "MOST_FRAMES": "jmsclient.events:MAX_FRAMES",
        "NAMED_TOGETHER": "jmsclient.events:MAX_IDS_PER_EVENT",
        "wanted": "jmsclient.events:is_event_enabled",
        "emit_messages(gone)": "is_final",
    },
    "jmsclient.message.content.Texts": {"left": "remaining", "made": "contents"},
    "jmsclient.options": {
        "MAY_PASS": "jmsclient.options:TRANSIENT_ERRORS",
        "choice": "jmsclient.options:check_choice",
        "count": "jmsclient.options:check_count",
        "key_part": "jmsclient.options:check_key_part",
        "seconds": "jmsclient.options:check_seconds",
        "check_seconds(least)": "minimum",
        "check_seconds(none)": "allow_none",
        "check_count(least)": "minimum",
        "check_count(none)": "allow_none",
    },
    # Deprecated members of Connection
    "jmsclient.jms.connection.Connection": {
        "after_fork": "_core.after_fork",
        "background": "_core.background",
        "clock": "_core.clock",
        "consumer_closed": "_core.consumer_closed",
        "default_send_timeout": "_core.default_send_timeout",
        "delete_temporary": "_core.delete_temporary",
        "destination_settings": "_core.destination_settings",
        "discard_taken": "_core.discard_taken",
        "failure": "_core.failure",
        "is_fallback": "_core.is_fallback",
        "lost": "_core.lost",
        "message_ids": "_core.message_ids",
        "open_reply_queue": "_core.open_reply_queue",
        "open_session": "_open_session",
        "options": "_core.options",
        "request_timeout": "_core.request_timeout",
        "session_closed": "_core.session_closed",
        "transport": "_core.transport",
    },
    # Deprecated members of Session, MessageConsumer and QueueBrowser
    "jmsclient.jms.session.Session": {
        "acknowledge_message": "_core.acknowledge_message",
        "adapt": "_core.update_delivery",
        "await_places": "_core.resources.wait_for_requeue",
        "background": "_core.resources.background",
        "bell": "_core.resources.wakeup",
        "busy_error": "_core.guard.busy_error",
        "call_ended": "_core.call_ended",
        "calling": "_core.guard.serving",
        "check_alive": "_core.guard.check_alive",
        "check_open": "_core.guard.check_open",
        "check_owner": "_core.guard.check_owner",
        "clock": "_core.resources.clock",
        "close_in_background": "_core.resources.close_in_background",
        "connection": "_connection",
        "consumer_closed": "_core.consumer_closed",
        "consumer_type": "_consumer_type",
        "consumers": "_open_consumers",
        "context": "_core.context",
        "dead_error": "_core.guard.fork_error",
        "delivered": "_core.delivered",
        "dispatching": "_core.guard.dispatching",
        "doomed": "_core.resources.rollback_only",
        "end_after_call": "_core.end_after_call",
        "failed": "_core.guard.failed",
        "held_back": "_core.resources.held_back",
        "hold": "_core.consumers.add",
        "in_thread": "_close_in_thread",
        "inside": "_core.guard.active_thread",
        "is_dispatcher": "_core.guard.is_dispatcher",
        "longest_hold": "_core.limit_hold_time",
        "lost": "_core.lost",
        "owner": "_core.guard.owner",
        "producer_closed": "_core.remove_producer",
        "producer_type": "_producer_type",
        "request_deadline": "_core.resources.request_deadline",
        "request_timeout": "_core.resources.request_timeout",
        "retry_in_hand": "_core.retry_current",
        "run_inside": "_core.guard.run",
        "run_shielded": "_core.run_shielded",
        "settle_lingering": "_core.resources.close_lingering",
        "started": "_core.context.started",
        "stopped": "_core.stop_delivery",
        "taking": "_core.guard.dispatcher_taking",
        "traced_consumer_type": "_consumer_type",
        "transport_session": "_core.transport_session",
        "unacknowledged": "_core.resources.unacknowledged",
    },
    "jmsclient.jms.consumer.MessageConsumer": {
        "back_off": "_core.listener_delivery.redelivery",
        "dispatch": "_core.dispatch",
        "drop_struck": "_core.feed.drop_enlisted",
        "end_if_emptied": "_core.end_when_drained",
        "flush_gathered": "_core.feed.flush_acknowledgements",
        "in_transaction": "_core.feed.in_transaction",
        "intake": "_core.intake",
        "lacking": "_core.feed.starved",
        "listening": "_core.listening",
        "not_asked": "_core.cancel_idle_demand",
        "note_closing": "_core.feed.mark_closing",
        "receiver": "_core.receiver",
        "recovered": "_core.recover_current",
        "redelivery": "_core.feed.redelivery_timer",
        "resting": "_core.fetch_suspended",
        "retry_in_hand": "_core.reader.retry_current",
        "seek": "_core.listener_delivery.request_messages",
        "transaction_ended": "_core.feed.transaction_ended",
        "undo_struck": "_core.feed.restore_pending",
        "waiting": "_core.waiting",
    },
    "jmsclient.jms.browser.QueueBrowser": {"check": "_core.check"},
    # prefetch
    "jmsclient.buffer": {
        "FIRST_SIZE": "jmsclient.prefetch.buffer:ASSUMED_MESSAGE_SIZE",
        "NOW": "jmsclient.prefetch.buffer:GAUGE_NAMES",
    },
    "jmsclient.prefetch.buffer.Buffer": {
        "aged": "older_than",
        "ahead": "max_prefetched",
        "crowded": "may_overflow",
        "cut": "remove_surplus",
        "drained": "record_drain",
        "flooded": "over_requested",
        "mark": "refill_mark",
        "older_than(least)": "min_age",
        "out": "checked_out",
        "plan": "plan_request",
        "take": "check_out",
        "take_selected": "check_out_selected",
        "remove(which)": "predicate",
        "take_these": "check_out_selected",
        "want_one": "plan_single_request",
        "withdrawn": "record_withdrawal",
    },
    # jmsclient.aio
    "jmsclient.aio.sending.Sending": {
        "batch_end": "_batch_done",
        "content": "_content",
        "error": "_error",
        "held": "_held_callback",
        "held_context": "_held_context",
        "on_task": "_on_task",
        "trace": "_trace",
    },
    # history
    "jmsclient.history.contract": {
        "LISTED": "jmsclient.history.contract:HASHED_ID_LENGTH",
        "LONGEST_ID": "jmsclient.history.contract:MAX_ID_BYTES",
        "MANY": "jmsclient.history.contract:NO_LIMIT",
        "as_listed": "jmsclient.history.contract:stored_id_from_listing",
        "token_maker": "jmsclient.history.contract:token_factory",
    },
    "jmsclient.history.entries": {
        "Stored": "jmsclient.history.entries:StoredEntry",
        "frames": "jmsclient.history.entries:split_frames",
    },
    "jmsclient.history.entries.StoredEntry": {
        "seen": "to_entry",
        "undecided": "is_undecided",
        "waited_too_long": "is_expired_join",
    },
    "jmsclient.history.redis.store.RedisHistory": {"__init__(shown)": "display_name"},
    "jmsclient.history.rows": {"parked_of": "jmsclient.history.sql.rows:parked_from_row"},
    "jmsclient.history.sql_tables": {
        "Times": "jmsclient.history.sql.tables:StoreClock",
        "given_text": "jmsclient.history.sql_tables:decode_key_part",
        "kept_text": "jmsclient.history.sql_tables:encode_key",
        "limit": "jmsclient.history.sql_tables:set_timeouts",
        "may_be_of_one_connection": "jmsclient.history.sql_tables:is_in_memory",
        "take_turns": "jmsclient.history.sql_tables:lock_entries",
    },
    "jmsclient.history.sqlite": {"SWEPT_AT_ONCE": "jmsclient.history.sql.sqlite:SWEEP_BATCH_SIZE"},
    # testing
    "jmsclient.testing.conformance": {"Trial": "jmsclient.testing.conformance:CheckContext"},
    "jmsclient.testing.conformance.check_context.Harness": {"patience": "wait_timeout"},
    "jmsclient.testing.conformance.check_context.CheckContext": {"left": "consume_remaining", "wait_for(what)": "description"},
    # worker
    "jmsclient.worker.shutdown.Signals": {"tell": "dispatch_requests"},
    "jmsclient.worker.worker.Worker": {
        "connect_beside": "_config.connect",
        "declared": "_config.declared",
        "definitions": "_config.definitions",
        "grace": "_config.grace",
        "isolated": "_isolated",
        "lost": "_run.lost",
        "options": "_config.options",
        "outbox": "_config.outbox",
        "override": "_config.override",
        "run_listening": "_run_until_stopped",
        "run_only": "_config.run_only",
        "settings": "_config.settings",
        "started": "_run.started_at",
        "transport": "_run.transport",
        "url": "_config.url",
    },
    # exporters
    "jmsclient.exporters.journal": {"MOST_WAITING": "jmsclient.exporters.journal:MAX_PENDING_EVENTS"},
    "jmsclient.exporters.scraping": {"scraped": "jmsclient.exporters.scraping:render_metrics"},
    # trigger
    "jmsclient.trigger.delivery": {"RETURNED": "jmsclient.trigger.delivery:HANDLER_RETURNED"},
    "jmsclient.trigger.delivery.Delivery": {"lent_session": "handler_session", "returned": "mark_returned"},
    "jmsclient.trigger.pipeline.history_outage": {"HistoryOutage": "jmsclient.trigger.pipeline.history_outage:HistoryExchange"},
    "jmsclient.trigger.pipeline.loop.Pipeline": {"busy": "running_messages"},
    "jmsclient.trigger.running": {"lanes_of": "jmsclient.trigger.running:lane_declarations"},
    "jmsclient.trigger.running.RunningTrigger": {
        "at_hand": "active_messages",
        "inside": "in_handler",
        "long_runs(least)": "min_seconds",
        "stop(patient)": "default_grace",
    },
    # transport
    "jmsclient.transport.administration": {"longest_first": "jmsclient.transport.administration:oldest_first"},
    "jmsclient.transport.contract.Transport": {"lacking_receivers": "missing_receivers"},
    "jmsclient.transport.openings": {
        "Openings": "jmsclient.transport.openings:OpeningGate",
        "ended_link": "jmsclient.transport.openings:caused_disconnect",
    },
    "jmsclient.transport.openings.OpeningGate": {"turn": "enter"},
    "jmsclient.transport.probe.Finding": {"__init__(seen)": "observation", "careful": "is_conservative", "seen": "observation"},
    "jmsclient.transport.probe.ProbeReport": {"__init__(left)": "leftovers", "left": "leftovers"},
    "jmsclient.transport.probe.ProbeRequest": {"__init__(tell)": "on_progress", "tell": "on_progress"},
    "jmsclient.transport.registry": {
        "parse_places": "jmsclient.transport.registry:parse_failover_urls",
        "places_of": "jmsclient.transport.registry:single_broker",
    },
}
"""Maps a class or module to its deprecated names and their targets.

The target of a class member is an attribute path that starts at the instance. The target of a module's name is `module:name`.
The entry `"method(old)": "new"` is a renamed keyword argument.
"""


class DeprecatedMember:
    """A descriptor that reads and writes a deprecated member through an attribute path."""

    def __init__(self, cls: type, name: str, path: str) -> None:
        self.name = name
        self.label = f"{cls.__name__}.{name}"
        *self.parents, self.attribute = path.split(".")

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return self if self.parents else getattr(owner, self.attribute, self)
        _warn(self.label)
        if overriders := [cls for cls in type(instance).__mro__ if self.is_overridden_in(cls)]:
            # The subclass's override of the old name called `super()`. That override is also installed under the new name, so look
            # up the new name above the subclass to avoid endless recursion.
            instance = super(overriders[-1], instance)
        return getattr(reduce(getattr, self.parents, instance), self.attribute)

    def __set__(self, instance: object, value: object) -> None:
        _warn(self.label)
        setattr(reduce(getattr, self.parents, instance), self.attribute, value)

    def is_overridden_in(self, cls: type) -> bool:
        """Return whether `cls` defines this renamed member under its deprecated name."""
        return not self.parents and not isinstance(vars(cls).get(self.name, self), DeprecatedMember)


def forward_deprecated_members(cls: type[T]) -> type[T]:
    """Add the class's deprecated members from `FORWARDERS`.

    This uses descriptors because a `__getattr__` method would slow down access to all other attributes.
    """
    forwarders = []
    for name, target in FORWARDERS[f"{cls.__module__}.{cls.__qualname__}"].items():
        method, _, keyword = name.removesuffix(")").partition("(")
        if keyword:
            setattr(cls, method, _accept_keyword(getattr(cls, method), keyword, target))
        else:
            forwarders.append(DeprecatedMember(cls, name, target))
            setattr(cls, name, forwarders[-1])

    def adopt_overrides(subclass: Any, /, **options: Any) -> None:
        """Let the library call a member that a subclass overrides under its deprecated name."""
        super(cls, subclass).__init_subclass__(**options)
        for forwarder in forwarders:
            if forwarder.is_overridden_in(subclass) and forwarder.attribute not in vars(subclass):
                setattr(subclass, forwarder.attribute, vars(subclass)[forwarder.name])

    cls.__init_subclass__ = classmethod(adopt_overrides)  # type: ignore[method-assign, assignment]
    cls.__dir__ = _current_members  # type: ignore[method-assign, assignment]
    return cls


def forward_deprecated_names(module: str) -> Callable[[str], Any]:
    """Return a module's `__getattr__`, which serves the module's deprecated names from `FORWARDERS`.

    Assign the result under `if not TYPE_CHECKING:`, because type checkers accept any name in a module that has a `__getattr__`.
    This function also wraps the module's functions that have renamed keywords, so call it after they are defined.
    """
    targets = {}
    for name, target in FORWARDERS[module].items():
        function, _, keyword = name.removesuffix(")").partition("(")
        if keyword:
            namespace = vars(sys.modules[module])
            namespace[function] = _accept_keyword(namespace[function], keyword, target)
        else:
            targets[name] = target

    def resolve(name: str) -> Any:
        if name not in targets:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        _warn(f"{module}.{name}")
        target_module, _, target_name = targets[name].partition(":")
        return getattr(importlib.import_module(target_module), target_name)

    return resolve


def _accept_keyword(function: Callable[..., T], old: str, new: str) -> Callable[..., T]:
    @wraps(function)
    def call(*arguments: Any, **keywords: Any) -> T:
        if old in keywords:
            _warn(f"{function.__qualname__}({old}=)")
            keywords[new] = keywords.pop(old)
        return function(*arguments, **keywords)

    vars(call)["deprecated_keywords"] = {**getattr(function, "deprecated_keywords", {}), new: old}
    return call


def _current_members(instance: object) -> list[str]:
    members = {name: member for cls in reversed(type(instance).__mro__) for name, member in vars(cls).items()}
    return [name for name in object.__dir__(instance) if not isinstance(members.get(name), DeprecatedMember)]


def _warn(label: str) -> None:
    warnings.warn(f"{label} is deprecated: use only the names in the API reference", DeprecationWarning, stacklevel=3)
