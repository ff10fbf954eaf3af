"""A history refuses a file or a client with which it would give wrong answers."""

import subprocess

import fakeredis
import pytest
import redis

from jmsclient import ConfigurationError, StoreFormatError, Worker
from jmsclient.history import RedisHistory, open_history
from jmsclient.testing import Jms
from tests.support.fork_server import PYTHON


@pytest.mark.parametrize("missing", [1, 2000, 5000])
def test_file_that_ends_within_a_page_is_refused_and_left_unchanged(tmp_path, missing):
    path = tmp_path / "history.db"
    with open_history(f"sqlite:{path}") as history:
        history.claim("orders", "1")
    path.write_bytes(remainder := path.read_bytes()[:-missing])
    with pytest.raises(StoreFormatError, match=r"middle of a page|malformed"):
        open_history(f"sqlite:{path}")
    assert path.read_bytes() == remainder


@pytest.mark.parametrize(
    "create",
    [lambda: fakeredis.FakeRedis(decode_responses=True), lambda: redis.from_url("redis://history.invalid?decode_responses=True")],
    ids=["argument", "url"],
)
def test_redis_client_that_decodes_responses_is_refused(create):
    with create() as client, pytest.raises(ConfigurationError, match="decode_responses"):  # never connects
        RedisHistory(client)


@pytest.mark.parametrize("create", [fakeredis.FakeAsyncRedis, lambda: redis.asyncio.RedisCluster("127.0.0.1")])
def test_asyncio_redis_client_is_refused(create):
    with pytest.raises(ConfigurationError, match=r"asyncio client; give it a redis\.Redis"):
        RedisHistory(create())


@pytest.mark.parametrize(
    "client", ["redis://:secret@history.invalid", redis.ConnectionPool(host="history.invalid")], ids=["url", "pool"]
)
def test_redis_history_without_a_client_names_the_remedy(client):
    with pytest.raises(
        ConfigurationError, match=r"^RedisHistory\(<\w+>\): expected a redis.Redis; for a URL, use open_history\(url\)$"
    ):
        RedisHistory(client)


def test_redis_client_in_place_of_a_history_or_url_names_the_remedy():
    with Jms() as jms, fakeredis.FakeRedis() as client:
        for call in (
            lambda: Worker(history=client),
            lambda: Worker().trigger("orders", history=client),
            lambda: open_history(client),
            lambda: RedisHistory.from_url(client),
            lambda: jms.run(Worker(), history=client),
            lambda: jms.isolate(Worker(), history=client),
        ):
            with pytest.raises(ConfigurationError, match=r"RedisHistory\(client\)"):
                call()


def test_fixture_takes_a_url_as_the_history_but_not_as_the_outbox():
    worker = Worker()
    worker.trigger("orders")(lambda: None)
    with Jms() as jms:
        with pytest.raises(ConfigurationError, match=r"expected Outbox\("):
            jms.run(worker, outbox="sqlite:outbox.db")
        jms.run(worker, history="memory:")
        assert worker.running


def errors_without(package, source):
    """Run `source` in a new interpreter that lacks a package, and return the ConfigurationError of each of its `calls`."""
    program = f"""
import sys
sys.modules[{package!r}] = None
from jmsclient import ConfigurationError
from jmsclient.history import *
{source}
for call in calls:
    try:
        call()
    except ConfigurationError as error:
        print(error)
"""
    result = subprocess.run([*PYTHON, "-c", program], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


@pytest.mark.slow
def test_redis_history_imports_without_redis_and_names_the_extra_when_used():
    errors = errors_without(
        "redis", "calls = [lambda: RedisHistory(None), lambda: RedisHistory.from_url('redis://history.invalid')]"
    )
    assert ["pip install 'jmsclient[redis]'" in error for error in errors] == [True, True]


@pytest.mark.slow
def test_fakeredis_without_lua_names_the_extra():
    source = """
import fakeredis
from jmsclient import Worker
from jmsclient.testing import Jms
history, worker = RedisHistory(fakeredis.FakeRedis()), Worker()
@worker.trigger("orders")
def book(order: str): ...
def run():
    with Jms() as jms:
        jms.run(worker, history=history)
calls = [run, lambda: history.claim("orders", "1")]
"""
    assert ["pip install 'fakeredis[lua]'" in error for error in errors_without("lupa", source)] == [True, True]
