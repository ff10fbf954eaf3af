"""A message that an earlier release read differently is still found under the key of that reading."""

import pytest

from jmsclient import Message, TriggerOptions, Worker, connect
from jmsclient.message import Content, PlainContent
from tests.support.waiting import wait_until


def without_correlation_id(content):
    return PlainContent(kind=content.kind, body=content.body())


@pytest.mark.parametrize("settings", [{}, {"order_by": "group", "concurrency": 4}], ids=["serial", "keyed"])
def test_earlier_key_is_honoured_and_new_messages_run_in_order(tmp_path, monkeypatch, settings):
    url, runs = f"embedded:{tmp_path}", []
    worker = Worker(url, history="memory:")

    @worker.trigger("orders", id_from=lambda message: message.correlation_id or message.text, **settings)
    def handle(message: Message) -> None:
        runs.append(message.correlation_id or message.text)

    monkeypatch.setattr(Content, "earlier_reading", without_correlation_id)
    sent = [("old", None), ("old", "1"), ("new", "2"), ("plain", None), ("new", "3"), ("new", "2"), ("old", "1"), ("end", None)]
    with connect(url) as connection:
        for text, correlation_id in sent:
            connection.send("orders", text, correlation_id=correlation_id, properties={"group": "a"})
        with worker:
            wait_until(lambda: "end" in runs)
    assert runs == ["old", "2", "plain", "3", "end"]


def test_message_whose_earlier_reading_has_no_key_runs_once(jms, monkeypatch):
    worker, runs = Worker(history="memory:"), []

    @worker.trigger("orders", id_from=lambda message: message.correlation_id)
    def handle(order: str) -> None:
        runs.append(order)

    monkeypatch.setattr(Content, "earlier_reading", without_correlation_id)
    jms.run(worker)
    for text in ("first", "repeat"):
        jms.send("orders", text, correlation_id="1")
    jms.settled()
    assert runs == ["first"]


@pytest.mark.parametrize("body_check", [True, lambda message: message.text], ids=["body", "function"])
def test_hash_of_the_earlier_reading_marks_no_reused_id(jms, monkeypatch, body_check):
    worker, runs = Worker(history="memory:"), []

    @worker.trigger("orders", options=TriggerOptions(body_check=body_check), in_doubt="run")
    def handle(order: str) -> None:
        runs.append(order)

    def misread(content):
        return PlainContent(kind=content.kind, body=content.body().replace("é", "?"), properties=dict(content.properties()))

    monkeypatch.setattr(Content, "earlier_reading", misread)
    jms.run(worker)
    for text in ("caf?", "café", "thé"):
        jms.send("orders", text, properties={"uuid": "1"})
        jms.settled()
    assert runs == ["caf?", "thé"]


def test_elements_without_text_are_distinguished_by_their_attributes(jms):
    worker, runs = Worker(history="memory:"), []

    @worker.trigger("orders", id_from="xpath:key")
    def handle(order: str) -> None:
        runs.append(order)

    jms.run(worker)
    orders = [f'<order><key><part number="{number}"/></key></order>' for number in (1, 2, 1)]
    for order in orders:
        jms.send("orders", order)
    jms.settled()
    assert runs == orders[:2]
