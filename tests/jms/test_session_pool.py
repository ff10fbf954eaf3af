"""The pool of sending sessions reuses them and keeps its limit."""

from unittest.mock import Mock

import pytest

from jmsclient import ConnectionLostError, Queue, ResourceAllocationError
from jmsclient.jms.sending.session_pool import SessionPool

QUEUE = Queue("q")


def borrow(pool, open_session=object):
    return pool.send(open_session, QUEUE, lambda session: session, timeout=0.01)


def test_an_idle_session_is_reused_and_a_busy_one_is_not():
    pool = SessionPool()
    outer, inner = pool.send(object, QUEUE, lambda session: (session, borrow(pool)))
    assert outer is not inner
    assert borrow(pool) is outer


def test_a_send_beyond_the_limit_times_out():
    pool = SessionPool(1)
    first = borrow(pool)
    with pytest.raises(ResourceAllocationError, match="nothing was sent to queue:///q: 1 other sends"):
        pool.send(object, QUEUE, lambda _: borrow(pool))
    assert borrow(pool) is first


def test_a_session_that_fails_to_open_does_not_count():
    pool = SessionPool(1)
    with pytest.raises(ConnectionLostError):
        borrow(pool, Mock(side_effect=ConnectionLostError("lost")))
    assert borrow(pool) is not None
