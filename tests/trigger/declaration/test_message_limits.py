"""One small message cannot exhaust a worker: the limits on keys, compression and JSON."""

from __future__ import annotations

import gzip
import json
import zlib

import pytest

from jmsclient import AcknowledgeMode, Message, MessageFormatError, TriggerOptions, Worker, connect
from jmsclient.message import json_text
from jmsclient.message.text_codec import decode_text
from jmsclient.message.xml_limits import MAX_ATTRIBUTES, MAX_NODES, XmlCheck
from jmsclient.trigger.declaration.keys import key_function

EMPTY_OBJECTS = b"[" + b"{}," * json_text.MAX_JSON_CONTAINERS + b"{}]"


def book(message: Message) -> None: ...


@pytest.mark.parametrize(
    ("create_body", "encoding", "reason"),
    [
        (lambda: b'{"id":' + b"[" * 28 + b"1" + b"]" * 28 + b"}", None, "nested more than 10 levels"),
        (lambda: json.dumps({"id": [[[["\\" * 200_000]]]]}).encode(), None, "more than 1,000,000 characters"),
        (lambda: gzip.compress(EMPTY_OBJECTS), "gzip", "more than 3,000,000 objects and arrays; send it in smaller parts"),
        (lambda: gzip.compress(b"[" + b"1," * 10_000_000 + b"1]", 1), "gzip", "more than 10,000,000 values"),
        (lambda: gzip.compress(gzip.compress(b"") * 300_000, 1), "gzip, gzip", "compress it only once"),
    ],
    ids=["depth", "length", "objects", "values", "members"],
)
@pytest.mark.parametrize("setting", ["id_from", "order_by"])
@pytest.mark.slow_except(2)
def test_message_over_limit_is_dead_lettered_with_reason(jms, setting, create_body, encoding, reason):
    worker = Worker(history="memory:")
    worker.trigger("orders", **{setting: "body.id"})(book)
    jms.run(worker)
    jms.send("orders", create_body(), content_encoding=encoding)
    (letter,) = jms.dead_letters
    assert reason in letter.properties["JMS_jmsclient_error_text"]


def test_nested_key_within_the_limits_is_encoded_as_nested_json_strings():
    assert key_function("id_from", "body.id")(Message({"id": [1, ["a", 2]]})) == r'["1","[\"a\",\"2\"]"]'


@pytest.mark.parametrize("charset", [None, "utf-8", "utf-16"])
@pytest.mark.slow_except(1)
def test_brackets_inside_strings_do_not_count_towards_json_limits(charset):
    def parse(text):
        return json_text.parse_json(text.encode(charset) if charset else text)

    quoted = ["\u2222", "\\", '"', "{" * (json_text.MAX_JSON_CONTAINERS + 1)]
    assert parse(json.dumps(quoted, ensure_ascii=False)) == quoted
    with pytest.raises(MessageFormatError, match="objects and arrays"):
        parse(json.dumps(quoted[:3], ensure_ascii=False)[:-1] + f",{EMPTY_OBJECTS.decode()}]")


def test_concatenated_padded_and_nested_gzip_bodies_are_decoded():
    text = "".join(map(str, range(20_000)))
    members = gzip.compress(text.encode()) + b"\0\0" + gzip.compress(b"") + gzip.compress(b"end") + b"\0"
    assert decode_text(zlib.compress(members), None, "gzip, deflate") == text + "end"
    for broken in (members[:-5], members + b"junk"):
        with pytest.raises(MessageFormatError, match="not valid gzip"):
            decode_text(broken, None, "gzip")


@pytest.mark.parametrize("setting", ["id_from", "order_by", "body_check"])
def test_key_functions_are_skipped_for_message_over_delivery_limit(jms, setting):
    jms.send("orders", "poison")
    for _ in range(4):
        with connect() as connection:
            assert connection.create_session(AcknowledgeMode.CLIENT).create_consumer("orders").receive(30)
    worker, called = Worker(history="memory:"), []

    def key(message: Message):
        called.append(message.body)

    settings = {"options": TriggerOptions(body_check=key)} if setting == "body_check" else {setting: key}
    worker.trigger("orders", max_deliveries=2, **settings)(book)
    jms.run(worker)
    assert [letter.properties["JMS_jmsclient_reason"] for letter in jms.dead_letters] == ["delivery_limit"]
    assert called == []


@pytest.mark.slow
@pytest.mark.parametrize("form", ["xml", "json"])
def test_key_is_found_in_a_real_batch_file(form):
    payment = "<Tx>" + '<Amount Ccy="EUR">10.00</Amount>' * 12 + "</Tx>"
    row = '{"id": 1, "payee": {"name": "A"}, "tags": []},'
    if form == "xml":
        key, body = "xpath:Id", f"<File><Id>F-1</Id>{payment * 50_000}</File>"
    else:
        key, body = "body.id", f'{{"id": "F-1", "rows": [{row * 350_000}{{}}]}}'
    assert key_function("id_from", key)(Message(body)) == "F-1"


@pytest.mark.parametrize("excess", ["elements", "attributes"])
def test_xml_that_is_far_too_large_is_refused_without_parsing(monkeypatch, excess):
    monkeypatch.delattr("xml.parsers.expat.ParserCreate")
    attributes = "".join(f' a{number}=">"' for number in range(MAX_ATTRIBUTES + 1))
    with pytest.raises(MessageFormatError, match=f"more than [0-9,]+ {excess}"):
        XmlCheck(f"<a>{'<b/>' * MAX_NODES}</a>" if excess == "elements" else f"<a{attributes}/>").run()


def test_end_tags_do_not_count_towards_the_limit_on_xml(monkeypatch):
    monkeypatch.setattr("jmsclient.message.xml_limits.MAX_NODES", 20_000)
    XmlCheck(f"<a>{'<b></b>' * 19_999}</a>").run()
    with pytest.raises(MessageFormatError, match="elements"):
        XmlCheck(f"<a>{'<b></b>' * 20_000}</a>").run()
