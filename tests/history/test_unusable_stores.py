"""A history refuses a file or a client with which it would give wrong answers."""

import fakeredis
import pytest
import redis

from jmsclient import ConfigurationError, StoreFormatError
from jmsclient.history import open_history
from jmsclient.history.redis import RedisHistory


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
