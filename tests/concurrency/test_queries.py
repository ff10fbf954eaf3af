"""Cached background queries."""

import threading
from itertools import count

from jmsclient.concurrency.queries import CachedQuery


def result(query):
    return query.refresh().future.result(30)


def test_cached_result_is_reused_until_invalidated_or_too_old():
    query = CachedQuery(count().__next__, max_age=3600)
    assert [result(query), result(query)] == [0, 0]
    query.expire()
    assert [result(query), result(query)] == [1, 1]
    query.max_age = 0
    assert result(query) == 2


def test_slow_query_runs_only_once_at_a_time():
    release = threading.Event()
    query = CachedQuery(lambda: release.wait(30), max_age=0)
    run = query.refresh()
    query.expire()
    assert query.refresh() is run
    assert not run.wait(0)
    release.set()
    assert run.wait(30)
