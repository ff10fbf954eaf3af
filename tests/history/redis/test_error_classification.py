"""Tests that Redis failures are classified as a setup error, refused data or an outage."""

import pytest
import redis

from jmsclient import Delivery, HistorySetupError, HistoryUnavailableError, Worker, connect
from jmsclient.history import open_history

pytestmark = pytest.mark.real


@pytest.mark.parametrize("program", ["redis-server", "valkey-server"])
def test_misconfiguration_raises_setup_error_instead_of_outage(start_redis, program):
    url = f"redis://127.0.0.1:{start_redis(program=program).port}"

    def kind_of_failure(url):
        with open_history(url) as history, pytest.raises(HistoryUnavailableError) as failure:
            history.claim("orders", "1")
        return failure.type

    with redis.Redis.from_url(url) as admin:
        for rules in (">secret ~other* +@all", ">secret ~* +@all -@scripting", ">secret ~* +@all -hset", ">other ~* +@all"):
            admin.execute_command("ACL", "SETUSER", "shop", "reset", "on", *rules.split())
            assert kind_of_failure(url.replace("//", "//shop:secret@")) is HistorySetupError, rules
        assert kind_of_failure(f"{url}/99") is HistorySetupError
        admin.config_set("maxmemory", 1)
        assert kind_of_failure(url) is HistoryUnavailableError


def test_oversized_value_fails_only_its_own_message(start_redis):
    worker = Worker("embedded:oversized", history=start_redis("--proto-max-bulk-len", "1mb").url)

    @worker.trigger("requests", concurrency=4, outbox=True)
    def answer(size: str, delivery: Delivery):
        delivery.send("replies", "x" * int(size))

    with connect("embedded:oversized") as connection:
        for size in (2_000_000, 1, 2, 3):
            connection.send("requests", str(size))
        session = connection.create_session()
        replies, dead_letters = session.create_consumer("replies"), session.create_consumer("DLQ")
        with worker:
            assert sorted(replies.receive(30).body for _ in range(3)) == ["x", "xx", "xxx"]
            dead_letter = dead_letters.receive(30)
    assert (dead_letter.body, dead_letter.properties["JMS_jmsclient_reason"]) == ("2000000", "in_doubt: send_refused")
