"""Each table row and each broker quirk in docs/reference/brokers.md is covered by existing tests, which this file lists."""

from __future__ import annotations

import json
import re

from tests.support.docs import ROOT

PAGE = (ROOT / "docs" / "reference" / "brokers.md").read_text(encoding="utf-8")
BACKED_BY = {
    "transactions": ["test_transactions_commit_and_roll_back_if_supported", "test_commit_without_response_is_in_doubt"],
    "selectors": ["test_selector_filters_messages_if_supported"],
    "browsing": ["test_browser_lists_messages_without_consuming_if_supported", "test_browser_raises_on_connection_loss"],
    "topics": ["test_topic_delivers_to_all_current_subscribers", "test_missing_queue_or_exchange_raises_on_broker_j"],
    "durable subscriptions": ["test_durable_subscription_keeps_messages_until_unsubscribe"],
    "shared subscriptions": ["test_shared_subscription_delivers_each_message_once"],
    "temporary destinations": ["test_temporary_queue_delivers_and_can_be_deleted"],
    "`no_local`": ["test_no_local_skips_messages_from_same_connection"],
    "with `prefetch=1`, later messages wait behind a failed one": ["test_failing_listener_is_retried_with_backoff"],
    "delayed delivery": ["test_delivery_delay_is_applied_if_supported"],
    "delivery count": [
        "test_recover_marks_message_as_redelivered",
        "test_delivery_count_after_connection_loss_depends_on_broker",
    ],
    "unread messages are released uncounted": [
        "test_consumer_close_releases_unread_messages",
        "test_unread_prefetch_is_requeued_in_order",
    ],
    "a rejected message is": ["test_rejected_message_follows_broker_reject_capability", "a_dead_letter_does_what_reject_says"],
    "persistent and non-persistent messages keep their common order": ["test_mixed_persistence_keeps_order_if_supported"],
    "`at_most_once=True`: closing the consumer loses": ["test_at_most_once_close_loses_bounded_number_of_messages"],
    "a client id is exclusive to one connection": ["test_client_id_is_exclusive_to_one_connection"],
    "`unsubscribe` of a shared durable subscription without a client id": [
        "test_shared_durable_subscription_persists_until_unsubscribe"
    ],
    "without permission for a destination": [
        "test_unauthorized_access_raises_promptly_and_keeps_session_usable",
        "test_unauthorized_link_raises_and_keeps_session_usable",
        "test_unauthorized_send_raises_and_consumers_continue",
        "test_missing_or_forbidden_queue_raises_and_keeps_session_usable",
    ],
    "`receive(0)`": ["test_zero_timeout_receive_polls_broker_if_drain_is_supported"],
    "a lost connection raises delivery counts": ["test_delivery_count_after_connection_loss_depends_on_broker"],
    "messages keep their order": ["test_probe_results_match_documented_measurements"],
    "messages are delivered in priority order": ["test_probe_results_match_documented_measurements"],
    "released messages reach other consumers at once": ["test_probe_results_match_documented_measurements"],
    "a message to a topic without subscribers is": ["test_probe_results_match_documented_measurements"],
    "**ActiveMQ Classic**": [
        "test_unread_messages_are_returned_by_detach_if_release_is_counted",
        "test_unread_prefetch_is_requeued_in_order",
    ],
    "**RabbitMQ 3.10**": [
        "test_repeated_recover_uses_outcome_that_broker_supports",
        "test_modified_outcome_is_not_sent_if_unsupported",
        "test_destination_names_map_to_broker_addresses",
        "test_existing_queue_address_is_product_specific",
        "test_recover_marks_redelivery_on_each_queue_type",
        "test_released_unread_message_is_flagged_as_redelivered",
        "test_repeated_recover_reaches_quorum_queue_delivery_limit",
        "test_unauthorized_link_raises_and_keeps_session_usable",
        "test_consumer_resumes_after_broker_stop_or_kill",
        "close_while_messages_stream_in_loses_none",
        "test_non_amqp_1_0_response_is_identified_in_the_error",
        "test_credit_plus_buffer_stays_within_prefetch",
        "test_excess_transfers_do_not_reduce_later_credit",
    ],
    "**RabbitMQ 4**": [
        "test_missing_queue_is_declared_with_dead_letter_routing",
        "test_missing_queue_error_suggests_command_if_declaring_is_disabled",
        "test_unauthorized_declare_suggests_command",
        "test_existing_queue_without_dead_letter_exchange_warns_once",
        "test_only_quorum_queue_reports_exact_delivery_count",
        "test_exception_in_consumer_loop_redelivers_current_message",
        "test_durable_subscription_is_kept_when_topic_changes",
        "test_message_above_broker_size_limit_is_refused_locally",
    ],
}
IN_PROSE = {
    ("reference/brokers", "the acknowledge modes other than `TRANSACTED`"): [
        "test_each_message_kind_round_trips",
        "test_received_messages_are_acknowledged_automatically",
        "test_individual_acknowledge_covers_only_one_message",
        "test_recover_marks_message_as_redelivered",
    ],
    ("reference/brokers", "Artemis does not always count a delivery"): [
        "test_delivery_count_after_connection_loss_depends_on_broker"
    ],
    ("reference/brokers", "`holdOnPublishEnabled`"): ["test_delivery_delay_is_applied_if_supported"],
    ("reference/brokers", "only Broker-J subtracts"): ["test_probe_results_match_documented_measurements"],
    ("howto/send-receive", "`redelivery_delay`"): [
        "test_recover_applies_session_redelivery_delay",
        "test_closing_consumer_cancels_redelivery_delay",
    ],
    ("howto/prefetch", "`persistence=NON`"): [
        "test_deliver_all_delivers_every_taken_message_to_listener",
        "test_non_persistent_read_ahead_requests_presettled_transfers",
        "test_presettling_is_not_requested_if_close_would_lose_messages",
    ],
    ("howto/pauses", "Administration by broker"): [
        "test_move_reports_moved_and_refused_ids",
        "test_move_skips_messages_held_by_consumers",
        "test_move_preserves_content_and_order",
        "test_invalid_administration_call_raises_with_reason",
    ],
}
"""The statements about brokers that stand outside the table, each by its page and a phrase."""
RULES = [f"IF-{number}" for number in (11, *range(17, 31), 39)]
TESTS = [*sorted((ROOT / "tests" / "amqp").rglob("test_*.py")), *sorted((ROOT / "jmsclient" / "testing").rglob("*_checks.py"))]
DEFINED = {name for path in TESTS for name in re.findall(r"^def (\w+)\(", path.read_text(encoding="utf-8"), re.MULTILINE)}


def lines() -> set[str]:
    """Return the first cell of each row of the "By broker" table, and the heading of each quirk."""
    table = PAGE.partition("## By broker")[2].partition("## Broker quirks")
    rows = {row.split("|")[1].strip() for row in table[0].splitlines() if row.startswith("|")} - {"", "---"}
    quirks = set(re.findall(r"^- (\*\*.+?\*\*)", table[2].partition("## ")[0], re.MULTILINE))
    return rows | quirks


def test_each_documented_row_and_quirk_lists_tests() -> None:
    assert lines() == BACKED_BY.keys()


def test_listed_tests_exist() -> None:
    assert {name for names in (*BACKED_BY.values(), *IN_PROSE.values()) for name in names} - DEFINED == set()


def test_statements_outside_the_table_are_documented() -> None:
    pages = {page: " ".join((ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8").split()) for page, _ in IN_PROSE}
    assert [(page, phrase) for page, phrase in IN_PROSE if phrase not in pages[page]] == []


def test_only_broker_j_sends_the_remaining_time_to_live() -> None:
    files = (ROOT / "docs" / "reference" / "measured").glob("*.json")
    assert [file.stem for file in files if json.loads(file.read_text(encoding="utf-8"))["found"]["counts_down"]] == ["broker-j"]


def test_each_amqp_rule_is_cited_by_a_test() -> None:
    texts = "\n".join(path.read_text(encoding="utf-8") for path in TESTS).upper().replace("_", "-")
    assert [number for number in RULES if not re.search(rf"\b{number}\b|-{number}-", texts)] == []
