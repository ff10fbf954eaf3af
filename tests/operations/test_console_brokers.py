"""Tests the console on real brokers with different capabilities, and during an outage (OP-9, OP-11)."""

from __future__ import annotations

import json
from collections.abc import Callable
from uuid import uuid4

import pytest

from jmsclient.cli.main import main
from tests.support.brokers.proxy import Proxy
from tests.support.shop import BEARER, Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(400)]


@pytest.mark.rule("OP-11")
@pytest.mark.usefixtures("every_run_is_long")
@pytest.mark.parametrize("broker", ["artemis_url", "broker_j_url", "classic_url", "rabbitmq_url", "rabbitmq4_url"])
def test_console_retries_dead_letter_and_frees_hung_handler(
    broker: str, request: pytest.FixtureRequest, open_shop: Callable[..., Shop]
) -> None:
    queue = f"live.{uuid4().hex}"
    shop = open_shop(request.getfixturevalue(broker), queue=queue, error_destination=f"{queue}.errors", lease=2.0)
    shop.send("dead-1", "dead-2", fails="key")
    wait_until(lambda: shop.worker.triggers["book"].counters["completed"] == 2)
    depths = [0, 2] if shop.connection.capabilities.administration else [None, None]
    shop.poll("now", lambda now: [row["messages_current"] for row in now["destinations"]["items"]] == depths, q=queue)
    assert shop.get("now", q=queue)["destinations"]["items"][0]["pause_kinds"] == ["consumption"] * (broker == "artemis_url")

    if not shop.connection.capabilities.browse:
        assert shop.http("api/reasons", BEARER).status == 501
        assert shop.act("look", "Dead letters")["whole"]
    (row,) = shop.poll("find", lambda page: page["items"][0]["state"] == "dead_letter", q="dead-2")["items"]
    assert ["fails", "key"] in shop.get("message", key=row["key"])["content"]["body"]
    shop.bug_fixed = True
    assert shop.act("retry", row["key"])["text"] == "dead-2: requeued."
    shop.poll("message", lambda message: message["state"] == "completed", key=row["key"])
    assert shop.session.create_consumer(f"{queue}.errors").receive(30).properties["uuid"] == "dead-1"

    shop.send("hanging", hangs=True)
    now = shop.poll("now", lambda now: "hanging" in str(now["triggers"]))
    shop.act("free", "book", tokens=[now["triggers"][0]["long_runs"][0]["token"]])
    shop.send("behind")
    shop.wait_for_problem("1 message is In Doubt")
    wait_until(lambda: shop.booked == ["dead-2", "behind"])


@pytest.mark.rule("OP-9")
@pytest.mark.parametrize("broker", ["broker_j_url", "rabbitmq4_url"])
def test_viewing_the_console_does_not_consume_dead_letters(
    broker: str, request: pytest.FixtureRequest, open_shop: Callable[..., Shop]
) -> None:
    queue, errors = (f"live.{uuid4().hex}" for _ in range(2))
    shop = open_shop(request.getfixturevalue(broker), queue=queue, error_destination=errors)
    shop.connection.administration.create_queue(errors, redelivery_limit=0)  # a single requeue would remove the message
    shop.send("dead-1", fails="key")
    shop.poll("now", lambda now: [row["messages_current"] for row in now["destinations"]["items"]] == [1], q=errors)
    for view in ("now", "reasons", "dead-letters", "find?q=dead-1", "message?key=any:dead-1", f"holders?destination={errors}") * 2:
        assert shop.http(f"api/{view}", BEARER).status in (200, 501), view
    assert shop.session.create_consumer(errors).receive(30).delivery_count == 1


@pytest.mark.rule("OP-9")
def test_broker_outage_is_reported_and_top_works_without_console(
    artemis_url: str,
    redis_url: str,
    open_shop: Callable[..., Shop],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("jmsclient.operations.console.polled_query.RESPONSE_TIMEOUT", 3.0)
    with Proxy(artemis_url) as proxy:
        shop = open_shop(proxy.url, queue=f"live.{uuid4().hex}", history=redis_url)
        shop.poll("now", lambda now: now["destinations"]["items"])
        proxy.swallow("from the broker")
        proxy.cut()
        shop.wait_for_problem("The broker is not responding")
        shop.poll("now", lambda now: now["triggers"] and not now["destinations"]["items"])
        proxy.heal()
        proxy.cut()
        shop.poll("now", lambda now: now["destinations"]["items"] and now["workers"][0]["connected"])

        def top_shows_the_trigger() -> bool:
            assert main(["top", "--url", artemis_url, "--history", redis_url, "--namespace", shop.name, "--format=json"]) == 0
            return [trigger["destinations"] for trigger in json.loads(capsys.readouterr().out)["triggers"]] == [[shop.queue]]

        wait_until(top_shows_the_trigger)
        shop.stack.close()
