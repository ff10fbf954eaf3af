"""The pool of sending sessions reuses them and keeps its limit."""

from unittest.mock import Mock

import pytest

from jmsclient import ConnectionLostError, Queue, ResourceAllocationError
from jmsclient.jms.sending.session_pool import SessionPool

QUEUE = Queue("q")


def borrow(pool, open_session=object):
    return pool.send(open_session, QUEUE, lambda session: session, timeout=0.01)


def test_pool_reuses_only_idle_sessions():
    pool = SessionPool()
    outer, inner = pool.send(object, QUEUE, lambda session: (session, borrow(pool)))
    assert outer is not inner
    assert borrow(pool) is outer


def test_send_beyond_the_limit_times_out():
    pool = SessionPool(1)
    first = borrow(pool)
    with pytest.raises(ResourceAllocationError, match="nothing was sent to q: 1 other sends"):
        pool.send(object, QUEUE, lambda _: borrow(pool))
    assert borrow(pool) is first


def test_failed_session_open_does_not_count_toward_limit():
    pool = SessionPool(1)
    with pytest.raises(ConnectionLostError):
        borrow(pool, Mock(side_effect=ConnectionLostError("lost")))
    assert borrow(pool) is not None
