"""The console lists and finds the outbox messages that are neither sent nor refused (TR-82)."""

import pytest

from jmsclient import MessageTooLargeError, connect
from jmsclient.destination import Queue
from jmsclient.history.commands import Complete
from jmsclient.history.outbox import OutboxQueue
from jmsclient.outbox.records import new_content, to_record
from tests.support.browser import click_link, wait_for_text

pytestmark = pytest.mark.rule("TR-82")
INVOICES = Queue("invoices")


def store(shop, *uuids, trigger="book", key=None, **options):
    contents = [new_content(INVOICES, {"total": 7}, {"properties": {"uuid": uuid}, **options}) for uuid in uuids]
    outgoing = [to_record(INVOICES, content, key) for content in contents]
    shop.history.exchange([Complete(trigger=trigger, id=f"sender of {uuids}", token="t", outgoing=outgoing)])


@pytest.fixture
def blocked(open_shop):
    """Return a shop whose relay cannot send `invoice-1`, because the queue is full."""
    shop = open_shop(outbox=True)
    shop.connection.administration.create_queue("invoices", messages_maximum=1)
    shop.connection.send("invoices", "first")
    store(shop, "invoice-1")
    return shop


def unsent(shop, text):
    return [row for row in shop.get("find", q=text)["items"] if row["state"] == "unsent"]


@pytest.mark.slow
def test_message_that_a_full_queue_blocks_is_listed_and_found_until_it_is_sent(blocked):
    (queue,) = blocked.get("outbox")["waiting"]
    (row,) = queue["items"]
    assert (queue["trigger"], queue["total"], row["id"], row["destination"]) == ("book", 1, "invoice-1", "invoices")
    assert [found["key"] for found in unsent(blocked, "invoice-1")] == [row["key"]]
    assert blocked.get("message", key=row["key"])["content"]["body"] == [["total", "7"]]
    assert blocked.act("drop", row["key"])["count"] == 0

    consumer = blocked.session.create_consumer("invoices")
    assert [consumer.receive(30).body for _ in range(2)] == ["first", {"total": 7}]
    blocked.poll("outbox", lambda page: not page["waiting"])
    assert unsent(blocked, "invoice-1") == []


@pytest.mark.slow
def test_search_finds_held_and_delayed_messages(shop):
    outbox, queue = shop.history.outbox, OutboxQueue("bill", INVOICES.address)
    store(shop, "refused-1", "held-1", trigger="bill", key="ada")
    store(shop, "delayed-1", trigger="bill", delivery_delay=600)
    outbox.settle(queue, "relay", [], {outbox.take(queue, "relay", 60)[0][0]: "too large"})
    outbox.take(queue, "relay", 60)
    outbox.settle(queue, "relay", [], {})
    for id_, words in (("held-1", "behind a refused message"), ("delayed-1", "until its delay ends")):
        (row,) = unsent(shop, id_)
        assert words in shop.get("message", key=row["key"])["text"]
    assert unsent(shop, "refused-1") == []


@pytest.mark.real
def test_outbox_page_shows_a_blocked_message_without_buttons(blocked, visit):
    page = visit(blocked.address)
    click_link(page, "Outbox")
    wait_for_text(page, "1 waiting for invoices, from book")
    click_link(page, "invoice-1")
    wait_for_text(page.get_by_role("article"), "while the destination is full")
    assert page.get_by_role("article").get_by_role("button").count() == 0


@pytest.mark.parametrize(("limit", "words"), [({"bytes_maximum": 5}, "5 bytes"), ({"messages_maximum": 0}, "0 messages")])
def test_refusal_names_only_the_limit_that_the_message_exceeds(limit, words):
    with connect("embedded:quota?private=yes") as connection:
        connection.administration.create_queue("invoices", **limit)
        with pytest.raises(MessageTooLargeError, match=f"a quota of {words}; nothing was sent"):
            connection.send("invoices", "x" * 100)
