"""Tests the options that a Redis URL gives redis-py."""

import pytest

from jmsclient.history.redis.url import UNLIMITED_CONNECTIONS, parse_address


@pytest.mark.parametrize("url", ["redis://localhost", "rediss+sentinel://localhost/shop", "redis+cluster://localhost"])
@pytest.mark.parametrize(
    ("query", "limit"), [("", UNLIMITED_CONNECTIONS), ("?max_connections=0", UNLIMITED_CONNECTIONS), ("?max_connections=5", 5)]
)
def test_only_the_url_limits_the_pool(url, query, limit):
    assert parse_address(url + query).settings["max_connections"] == limit
