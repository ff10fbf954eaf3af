"""Tests that `order_by` accepts property names and the same expressions as `id_from` (TR-71)."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from jmsclient import ConfigurationError, Message, Queue
from jmsclient.trigger.declaration.spec import Declaration


def key_of(order_by, message):
    declaration = Declaration(name="t", destination=Queue("q"), function=lambda: None, concurrency=2, order_by=order_by)
    return declaration.order_key_function()(SimpleNamespace(content=message.content, delivery_count=1))


@pytest.mark.parametrize(
    ("order_by", "key"),
    [
        ("body.customer", "Ada"),
        ("[body.customer, properties.region]", '["Ada","north"]'),
        ("not_null(body.missing, correlation_id)", "c1"),
        ("correlation_id", "c1"),
        ("body.missing", None),
        ("region", "north"),
        ("type", "a property"),
        ("tenant.id", None),
    ],
)
def test_order_by_expression_extracts_the_key_from_the_message(order_by, key):
    properties = {"region": "north", "type": "a property"}
    assert key_of(order_by, Message({"customer": "Ada"}, properties=properties, correlation_id="c1", type="a header")) == key


@pytest.mark.parametrize("order_by", ["body.order-id", "body.", "[bdy.customer]"])
def test_invalid_order_by_expression_is_rejected(order_by):
    with pytest.raises(ConfigurationError, match="order_by="):
        key_of(order_by, Message("x"))
