"""The broker comparison page is generated from measurements, and the library's assumptions agree with them."""

from __future__ import annotations

import importlib.util
from types import ModuleType
from typing import Any

import pytest

from jmsclient.transport.contract import Peer
from jmsclient.transport.probe import Finding
from jmsclient_amqp.products.profiles import effective_capabilities, select_profile
from tests.support.docs import ROOT

OFFERS = {
    "artemis": ("DELAYED_DELIVERY", "SHARED-SUBS"),
    "activemq": ("DELAYED_DELIVERY",),
    "broker-j": ("SHARED-SUBS",),
    "rabbitmq-3": (),
    "rabbitmq-4": ("LINK_PAIR_V1_0",),
}
"""The capabilities that each broker offers in its open frame and that affect the table."""


def load_generator() -> ModuleType:
    spec = importlib.util.spec_from_file_location("measured_brokers", ROOT / "docs" / "measured_brokers.py")
    assert spec is not None
    assert spec.loader is not None
    generator = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(generator)
    return generator


GENERATOR = load_generator()


def test_page_matches_the_measurement_files() -> None:
    assert GENERATOR.PAGE.read_text(encoding="utf-8") == GENERATOR.page(), "run: python docs/measured_brokers.py"


@pytest.mark.parametrize("name", GENERATOR.BROKERS.values())
def test_assumed_capabilities_match_the_measurements(name: str) -> None:
    """The library may assume less than was measured, because a few attempts cannot prove that something never happens."""
    document: dict[str, Any] = GENERATOR.found(name)
    offered = frozenset(OFFERS[name])
    product = select_profile(Peer(**document["broker"]), None, offered)
    capabilities = effective_capabilities(product, offered)
    for finding, measured in document["found"].items():
        holder = capabilities if hasattr(capabilities, finding) else product
        assumed = getattr(holder, finding, True)
        assert not Finding(name=finding, question="", measured=measured, assumed=assumed, observation="").differs, (
            finding,
            assumed,
        )
