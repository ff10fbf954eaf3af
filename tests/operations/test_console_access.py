"""Tests the console's authentication, and its handling of untrusted requests and messages (OP-12)."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable

import pytest

import jmsclient
from jmsclient import ConfigurationError, Message, Worker
from jmsclient.events import Event, subscribe
from jmsclient.message import dead_letter as names
from tests.support.shop import BEARER, HOSTILE, TOKEN, Shop

PAUSE = json.dumps({"act": "pause_consumption", "on": ["orders"]})
VIEWS = ("now", "events", "holders", "in-doubt", "reasons", "dead-letters", "find", "message")


def cookie_of(shop: Shop) -> dict[str, str]:
    return {"Cookie": shop.http("api/session", BEARER, "").headers["Set-Cookie"].partition(";")[0]}


@pytest.mark.rule("OP-12")
def test_reads_accept_cookie_but_actions_need_same_origin_token(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    cookie = cookie_of(shop)
    rebound = {"Host": "evil.test", "Origin": "http://evil.test"}
    refused = [
        ({}, 401, 401),
        ({"Authorization": f"Bearer {TOKEN}x"}, 401, 401),
        (cookie, 200, 401),
        ({"Cookie": cookie["Cookie"].replace("=", "=9")}, 401, 401),
        ({"Cookie": cookie["Cookie"] + "é"}, 401, 401),
        ({"Authorization": "Bearer " + cookie["Cookie"].partition("=")[2]}, 401, 401),
        (rebound, 401, 401),
        (rebound | cookie, 401, 401),
        (BEARER | {"Origin": "http://evil.test"}, 403, 403),
        (BEARER | {"Origin": "null"}, 403, 403),
        (cookie | {"Origin": "http://127.0.0.1:1"}, 403, 403),
        (cookie | {"Sec-Fetch-Site": "same-site"}, 403, 403),
    ]
    for headers, reading, acting in refused:
        assert shop.http("api/now", headers).status == reading, headers
        assert {shop.http(path, headers, PAUSE).status for path in ("api/act", "api/session")} == {acting}, headers
    assert {shop.http(f"api/{view}", {}).status for view in VIEWS} == {401}
    assert not shop.connection.administration.statistics("orders").consumption_paused

    behind_a_proxy = {"Origin": "https://ops.test", "Sec-Fetch-Site": "same-origin"}
    for headers in ({"Origin": shop.server.url}, behind_a_proxy):
        assert shop.http("api/act", BEARER | headers, PAUSE).status == 200
    set_cookie = shop.http("api/session", BEARER | behind_a_proxy, "").headers["Set-Cookie"]
    assert set_cookie.endswith("; HttpOnly; SameSite=Strict; Secure")
    assert TOKEN not in set_cookie
    monkeypatch.setattr("jmsclient.web.access.COOKIE_TTL", -1)
    assert shop.http("api/now", cookie_of(shop)).status == 401


@pytest.mark.rule("OP-12")
def test_invalid_requests_are_refused_and_responses_have_csp_header(shop: Shop) -> None:
    actions = ["", "[]", "[" * 100_000, '{"act": "drain", "on": ["orders"]}', '{"act": "drop", "on": "x"}', '{"act": {}}']
    actions += ['{"act": "pause_consumption", "on": [null]}', '{"act": "suspend", "on": ["book"], "by": "eve"}']
    assert [shop.http("api/act", BEARER, body).status for body in actions] == [400] * len(actions)
    for path, status in {
        "": 200,
        "now.js": 200,
        "../console.py": 404,
        "api/act": 405,
        "api/message": 400,
        "api/find?after=x": 400,
    }.items():
        response = shop.http(path, BEARER)
        assert response.status == status, path
        assert response.headers["Content-Security-Policy"].startswith("default-src 'self';")


@pytest.mark.rule("OP-12")
def test_hidden_bodies_are_neither_returned_nor_searchable(open_shop: Callable[..., Shop], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JMSCLIENT_CONSOLE_BODIES", "hide")
    shop = open_shop()
    shop.make_in_doubt("order-1", card="s3cret")
    shop.send("order-2", fails="key", card="s3cret")
    reasons = shop.reasons(1)
    rows = shop.get("find", q="order")["items"]
    messages = [shop.get("message", key=row["key"]) for row in rows]
    assert [message["content"]["body"] for message in messages] == [None, None]
    assert "s3cret" not in json.dumps([reasons, rows, messages, shop.get("now")])
    assert shop.get("find", q="card=s3cret")["total"] == 0


@pytest.mark.rule("OP-12")
def test_hostile_messages_are_shown_truncated_and_can_be_dropped(shop: Shop) -> None:
    hostile = [
        Message(b"\xff" * 100_000, properties={names.FAILED_AT: float("nan"), names.ERROR_TYPE: 7}),
        Message("x" * 100_000, properties={names.FAILED_AT: 1e300, names.ORIGINAL_DESTINATION: "fly://", "uuid": "i" * 50_000}),
        Message({HOSTILE: 2**62 + 1}, properties={names.TRIGGER: "a:b\x1b[2J", "uuid": "\u202e:%", "n": float("inf")}),
    ]
    shop.session.create_producer("DLQ").send_many(hostile)
    keys = [letter["key"] for group in shop.reasons(3) for letter in shop.get("dead-letters", reason=group["reason"])["items"]]
    shown = [shop.get("message", key=key) for key in keys]
    assert all(message["state"] == "dead_letter" and (message["id"] + message["trigger"]).isprintable() for message in shown)
    assert all(len(json.dumps(message)) < 40_000 for message in shown)
    assert shown[2]["content"]["body"] == [[HOSTILE, str(2**62 + 1)]]
    assert len(shop.act("retry", *keys)["refused"]) == 3
    assert shop.act("drop", *keys)["text"] == "3 messages: dropped."


@pytest.mark.rule("OP-12")
@pytest.mark.parametrize("terminal", [True, False])
def test_generated_token_is_shown_on_terminal_and_never_logged(
    terminal: bool, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: terminal)
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    jmsclient.console(Worker(name="untold")).close()
    unsubscribe()
    assert ("the token for the console is" in capsys.readouterr().err) == terminal
    assert [event.name for event in events if "token" in event.text] == ([] if terminal else ["http_without_tokens"])
    with pytest.raises(ConfigurationError, match="16 characters"):
        jmsclient.console(Worker(), tokens={"ada": "short"})
