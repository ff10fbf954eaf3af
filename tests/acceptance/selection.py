"""Selects the scenes that each level of `.ci/run` plays on each provider."""

from datetime import date
from fnmatch import fnmatchcase

from tests.acceptance.providers import PROVIDERS

ROUTES = ("embedded", "artemis", "core", "classic", "openwire", "rabbitmq42", "ibm_mq")
"""The providers on which the full run plays every scene."""
OTHERS = tuple(provider for provider in PROVIDERS if provider not in ROUTES)

_ONE_STOP = "serial_trigger_stops_under_deliver_current_with_a_mixed_buffer"
_IN_PLAIN_RUN = {
    **dict.fromkeys(("embedded", "artemis", "core", "openwire"), ("*",)),
    "ibm_mq": (_ONE_STOP, "restarts_during_*", "stop_accounts_for_the_buffer_*", "text_outside_its_ccsid_*"),
    "rabbitmq42": (_ONE_STOP, "suspended_trigger_outlasts_*", "restart*_during_*"),
}
_REPETITIONS = ("*_trigger_stops_under_*", "read_ahead_*", "trickle_*", *(f"full_queue_{name}*" for name in ("ends", "gets_each")))
"""Scenes that the plain run leaves out, because they repeat a check at a larger size or with other settings."""
_REPETITIONS_ON = {
    "artemis": ("expired_*", "full_queue_*", "kill_*"),
    "core": ("expired_*", "full_queue_only_slows_a_producer", "kill_*"),
    "openwire": ("expired_*", "full_queue_*", "groups_*", "*kill*"),
}

_ON_EVERY_PROVIDER = (
    _ONE_STOP,
    "deliver_all_empties_*",
    "delayed_message_waits",
    "delivery_count_prevents_*",
    "depth_is_reported_*",
    "duplicates_run_once_*",
    "graceful_stop_keeps_*",
    "lost_connection_loses_*",
    "python_messages_are_copied_whole",
    "request_gets_its_reply_*",
    "restarts_during_an_outage_*",
    "retries_end_in_*",
    "selector_leaves_*",
    "suspended_trigger_outlasts_*",
)
"""Scenes for the ways in which brokers and clients usually differ: counts, order, transactions, selectors and encodings."""
_PRODUCTION_SETTINGS = ("*_missing_queue_*", "refused_send_*", "failed_*", "restart_during_a_retry_*", "late_reply_*")
_DIFFERENCES = {
    "cluster": ("trickle_*", "suspended_*", "expired_*", "refused_send_*", "full_queue_only_slows_a_worker*", "kill_*", "groups_*"),
    "qpid_jms": ("object_message_*", "java_messages_*", "subscription_*"),
    "rabbitmq": ("restart_during_a_retry_*",),
    "rabbitmq4": ("restart_during_a_retry_*", "replicas_*"),
    "shipped_artemis": ("reply_reaches_*", "send_to_a_*"),
    "shipped_classic": ("live_feed_*", "stomp_spelling_*"),
    "strict_amqp": _PRODUCTION_SETTINGS,
    "strict_core": _PRODUCTION_SETTINGS,
    "weblogic": ("late_reply_*", "messages_with_one_key_*", "trigger_reads_ahead_*"),
    "wildfly": ("groups_keep_their_order_*",),
}
"""The further scenes for what only one of the other providers does."""


def level_of(provider, scene):
    """Return the lowest level that plays the scene on the provider: "plain", "full" or "weekly"."""

    def is_among(patterns):
        return any(fnmatchcase(scene, pattern) for pattern in patterns)

    is_repetition = scene != _ONE_STOP and is_among(_REPETITIONS + _REPETITIONS_ON.get(provider, ()))
    if is_among(_IN_PLAIN_RUN.get(provider, ())) and not is_repetition:
        return "plain"
    return "full" if provider in ROUTES or is_among(_ON_EVERY_PROVIDER + _DIFFERENCES.get(provider, ())) else "weekly"


def provider_of_the_week(today=None):
    """Return the provider on which the weekly run plays the remaining scenes."""
    return OTHERS[(today or date.today()).toordinal() // 7 % len(OTHERS)]
