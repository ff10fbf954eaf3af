"""The profile for clients that no vendor profile matches."""

from types import SimpleNamespace

import pytest

from jmsclient_jvm.profiles import generic
from jmsclient_jvm.profiles.base import FULL_PREFETCH, PrefetchSize


@pytest.mark.parametrize(("size", "expected"), [(FULL_PREFETCH, {"999", "1048575"}), (PrefetchSize(16, 8000), {"16", "8000"})])
def test_prefetch_is_never_a_default_that_the_broker_would_replace(monkeypatch, size, expected):
    values = set()
    monkeypatch.setattr(generic, "set_property", lambda factory, name, value: values.add(value))
    policy = SimpleNamespace(getQueuePrefetch=lambda: 0)
    factory = SimpleNamespace(getConsumerWindowSize=lambda: 0, getPrefetchPolicy=lambda: policy)
    generic.GenericProfile().enable_prefetch(factory, size)
    assert values == expected
