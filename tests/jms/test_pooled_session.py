"""A shared session keeps nothing of its previous user."""

from unittest.mock import Mock

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.jms.sending.shared_sessions import PooledSession


def test_limits_of_the_relay_do_not_cut_short_the_next_user():
    with PooledSession(Mock(), SYSTEM_CLOCK, None, Mock(), transacted=False) as session:
        inner = session.inner
        inner.send_until, inner.keeps_waiting, inner.required_cache = 1.0, lambda *_: False, "node"
    assert (inner.send_until, inner.keeps_waiting, inner.required_cache) == (None, None, None)
