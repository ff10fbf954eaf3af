"""Fixtures for the tests of the Redis history."""

from tests.support.servers.redis_cluster import cluster  # noqa: F401
