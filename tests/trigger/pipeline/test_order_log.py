"""The line that says at the start how far a trigger keeps its order."""

from dataclasses import replace

import pytest

from jmsclient import Worker
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES

UNLESS = "unless the queue is exclusive or has a single active consumer, or"


def book(order: str):
    pass


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize(
    ("order_property", "order_by", "ending"),
    [
        (None, "customer", f"{UNLESS} they have the same JMSXGroupID and the broker gives each group to one consumer"),
        (None, True, f"{UNLESS} the broker gives each group to one consumer, as Artemis does by default"),
        ("JMSXGroupID", True, f"{UNLESS} the broker gives each group to one consumer, as Artemis does by default"),
        ("JMS_BEA_UnitOfOrder", "customer", f"{UNLESS} they have the same JMS_BEA_UnitOfOrder"),
        ("JMS_BEA_UnitOfOrder", "JMS_BEA_UnitOfOrder", "the broker keeps their order across workers"),
    ],
)
def test_log_names_the_order_across_workers(caplog, order_property, order_by, ending):
    caplog.set_level("INFO", "jmsclient")
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, order_property=order_property)) as backend:
        worker = Worker(backend.url, history="memory:")
        worker.trigger("orders", concurrency=2, order_by=order_by, ordered=False)(book)
        with worker:
            [line] = [line for line in caplog.messages if "in order" in line]
    assert line.endswith(ending)
