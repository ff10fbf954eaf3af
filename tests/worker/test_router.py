"""Routers declare triggers without a worker."""

from contextlib import contextmanager

import pytest

from jmsclient import ConfigurationError, Middleware, Router, Worker
from jmsclient.worker.worker import config_of


def ignore(body: str): ...


class Label(Middleware):
    def __init__(self, label, calls):
        self.label, self.calls = label, calls

    @contextmanager
    def around_handler(self, call):
        self.calls.append(self.label)
        yield


@pytest.mark.parametrize("declare_first", [True, False])
def test_nested_routers_run_their_middleware_from_the_outside_in(jms, declare_first):
    calls = []
    worker = Worker(middleware=[Label("worker", calls)])
    outer, inner = Router(middleware=[Label("outer", calls)]), Router(middleware=[Label("inner", calls)])
    steps = [
        lambda: inner.trigger("q", middleware=[Label("trigger", calls)])(ignore),
        lambda: outer.include(inner),
        lambda: worker.include(outer),
    ]
    for step in steps if declare_first else reversed(steps):
        step()
    jms.run(worker)
    jms.send("q", "a")
    assert jms.dead_letters == []
    assert calls == ["worker", "outer", "inner", "trigger"]


def test_include_with_a_name_clash_adds_no_trigger():
    worker, router = Worker(), Router()
    worker.trigger("b")(ignore)
    for name in "ab":
        router.trigger(name)(ignore)
    with pytest.raises(ConfigurationError, match="'queue:///b' is declared twice"):
        worker.include(router)
    assert list(config_of(worker).declared()) == ["queue:///b"]


def test_invalid_includes_are_refused():
    outer, inner = Router(), Router()
    outer.include(inner)
    for parent, child in [(outer, inner), (inner, outer), (outer, outer), (outer, Worker()), (outer, "orders")]:
        with pytest.raises(ConfigurationError, match="include"):
            parent.include(child)
