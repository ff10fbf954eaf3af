"""Routers declare triggers without a worker."""

from contextlib import contextmanager

import pytest

from jmsclient import ConfigurationError, IllegalStateError, Middleware, Router, Worker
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
    with pytest.raises(ConfigurationError, match="'b' is declared twice"):
        worker.include(router)
    assert list(config_of(worker).declared()) == ["queue:///b"]


def router_with_trigger():
    router = Router()
    router.trigger("late")(ignore)
    return router


LATE_DECLARATIONS = {
    "trigger": lambda worker, router: worker.trigger("late")(ignore),
    "join": lambda worker, router: worker.join(["late", "later"], "or", "order", name="late")(ignore),
    "include": lambda worker, router: worker.include(router_with_trigger()),
    "router's trigger": lambda worker, router: router.trigger("late")(ignore),
    "router's include": lambda worker, router: router.include(router_with_trigger()),
}


@pytest.mark.rule("TR-59")
@pytest.mark.parametrize("isolated", [False, True])
@pytest.mark.parametrize("declare", LATE_DECLARATIONS.values(), ids=LATE_DECLARATIONS)
def test_trigger_is_refused_while_the_worker_runs_and_accepted_after_the_stop(request, declare, isolated):
    worker, outer, inner = Worker("embedded:late"), Router(), Router()
    worker.trigger("early")(ignore)
    outer.include(inner)
    worker.include(outer)
    if isolated:
        request.getfixturevalue("jms").isolate(worker)
    with worker:
        with pytest.raises(IllegalStateError, match="'late' cannot be added to a running worker"):
            declare(worker, inner)
        assert not worker.starting
    declare(worker, inner)  # would be declared twice if the refusal had left it behind


@pytest.mark.rule("TR-59")
def test_trigger_that_the_lifespan_declares_fails_the_start():
    @contextmanager
    def lifespan(worker):
        worker.trigger("late")(ignore)
        yield

    worker = Worker("embedded:late", lifespan=lifespan)
    worker.trigger("early")(ignore)
    with pytest.raises(IllegalStateError, match="before the worker starts and enters its lifespan"):
        worker.start()
    assert not worker.running


def test_invalid_includes_are_refused():
    outer, inner = Router(), Router()
    outer.include(inner)
    for parent, child in [(outer, inner), (inner, outer), (outer, outer), (outer, Worker()), (outer, "orders")]:
        with pytest.raises(ConfigurationError, match="include"):
            parent.include(child)
