"""A topic's `no_key` dead letter gets its key when it returns through the history, so that it and its resend run only once."""

from contextlib import closing

import pytest

from jmsclient import Queue, Worker, connect
from jmsclient.history import Complete, open_history
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.operations.dead_letters import park_for_trigger, peek_messages, record_of
from jmsclient.trigger.pipeline import parked
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.rule("TR-70"), pytest.mark.slow]
TOPIC = "topic:///orders"


class Shop:
    """A subscriber whose `id_from` reads the field `key_field`, which is wrong at first."""

    def __init__(self, folder, **settings):
        url, history = f"embedded:?store={folder / 'broker.db'}", f"sqlite:{folder / 'history.db'}"
        self.key_field, self.fails, self.runs = "number", False, []
        self.connection, self.history, self.worker = connect(url), open_history(history), Worker(url, history=history)
        self.worker.trigger(
            TOPIC, name="book", subscription="all", id_from=lambda message: message.body[self.key_field], **settings
        )(self.book)

    def book(self, order: dict):
        if self.fails:
            raise KeyError("price")
        self.runs.append(order["id"])

    def count(self, counter):
        return self.worker.triggers["book"].counters[counter]

    def send(self):
        self.connection.send(TOPIC, {"id": "17"})

    def reasons(self):
        return [record_of(letter).reason for letter in peek_messages(self.connection, Queue("DLQ"), 10)]

    def retry(self):
        with DeadLetterQueue(self.connection, Queue("DLQ")) as letters:
            (letter,) = letters.find(lambda message: record_of(message).reason == "no_key", 1)
            assert park_for_trigger(self.history, letter, "ada") is None
            letters.drop([letter])

    def close(self):
        self.connection.close()
        self.history.close()


@pytest.fixture(params=[{}, {"transacted": True}], ids=["plain", "transacted"])
def shop(request, tmp_path, monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.02)
    with closing(Shop(tmp_path, **request.param)) as shop, shop.worker:
        shop.send()
        wait_until(lambda: shop.reasons() == ["no_key"])
        yield shop


@pytest.mark.parametrize("order", [("retry", "send"), ("send", "retry")], ids="-".join)
def test_requeued_message_and_its_resend_run_once(shop, order):
    shop.key_field = "id"
    getattr(shop, order[0])()
    wait_until(lambda: shop.history.lookup_many("book", [("17", "key")])[0] or shop.runs)
    wait_until(lambda: shop.runs and not shop.history.statistics().get("processing"))
    getattr(shop, order[1])()
    wait_until(lambda: len(shop.runs) + shop.count("duplicate") == 2)
    assert (shop.runs, shop.reasons()) == (["17"], [])


def test_message_that_still_has_no_key_is_dead_lettered_again_and_can_return(shop):
    shop.retry()
    wait_until(lambda: shop.runs or (shop.count("dead_lettered") == 2 and shop.history.statistics().get("completed")))
    assert (shop.runs, shop.reasons()) == ([], ["no_key"])
    shop.key_field = "id"
    shop.retry()
    wait_until(lambda: shop.runs == ["17"])


def test_message_stays_a_dead_letter_while_its_resend_is_one(shop):
    shop.key_field, shop.fails = "id", True
    shop.send()
    wait_until(lambda: len(shop.reasons()) == 2)
    shop.fails = False
    shop.retry()
    wait_until(lambda: shop.runs or shop.count("dead_lettered") == 3)
    assert (shop.runs, sorted(shop.reasons())) == ([], ["handler_failed", "no_key"])


def test_message_stays_a_dead_letter_if_its_resend_was_given_up(shop):
    shop.key_field = "id"
    shop.history.exchange([Complete(trigger="book", id="17", source="key", token="resend", outcome="given_up")])
    shop.retry()
    wait_until(lambda: shop.runs or shop.count("duplicate") or shop.count("dead_lettered") == 2)
    assert (shop.runs, shop.reasons()) == ([], ["no_key"])
