"""The console's search puts this service's message with the full id first (OP-9)."""

import pytest

from jmsclient.message.dead_letter import DeadLetterRecord, with_changes

pytestmark = [pytest.mark.rule("OP-9"), pytest.mark.timeout(400)]


def add_dead_letter(shop, service, queue="DLQ", trigger="book"):
    record = DeadLetterRecord(original_destination="queue:///invoices", service=service, trigger=trigger, key="95")
    shop.connection.send(queue, "an invoice", properties=with_changes({}, record.properties()))


def complete(shop):
    shop.send("95")
    shop.poll("find", lambda found: [row["state"] for row in found["items"]] == ["completed"], q="95")


def test_full_id_comes_first_and_another_services_after_ours(shop):
    add_dead_letter(shop, "billing")
    shop.make_in_doubt("195")
    shop.send("950", "95", fails="key")
    shop.reasons(3)
    rows = [(row["id"], row.get("attribution", {}).get("owner")) for row in shop.get("find", q="95")["items"]]
    assert rows == [("95", "own"), ("95", "other"), ("195", None), ("950", "own")]


@pytest.mark.parametrize(("service", "trigger"), [("billing", "book"), ("billing", "charge"), (None, "book"), (None, None)])
def test_another_services_key_does_not_hide_our_completed_message(shop, service, trigger):
    complete(shop)
    add_dead_letter(shop, service, trigger=trigger)
    shop.reasons(1)
    assert [row["state"] for row in shop.get("find", q="95")["items"]] == ["completed", "dead_letter"]


def test_timeline_of_another_services_dead_letter_lacks_our_steps(shop):
    complete(shop)
    add_dead_letter(shop, "billing")
    shop.reasons(1)
    theirs = shop.get("find", q="95")["items"][1]
    assert [step["event"] for step in shop.get("message", key=theirs["key"])["steps"]] == ["sent"]


def test_our_message_does_not_show_the_body_of_another_services_dead_letter(shop):
    complete(shop)
    add_dead_letter(shop, "billing", "billing.dead")
    found = shop.poll("find", lambda found: "dead letter of service billing" in str(found["items"]), q="95")
    assert [(row["state"], row["content"]) for row in found["items"]] == [("completed", None)]
