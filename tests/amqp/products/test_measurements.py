"""Tests the file named by `?capabilities=FILE`: its effect on the profile, and the errors for an invalid file."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import jmsclient
from jmsclient.errors import ConfigurationError
from jmsclient.events import Event
from jmsclient.transport.contract import Peer
from jmsclient_amqp.products.measurements import build_document, read_measurements
from jmsclient_amqp.products.profiles import GENERIC
from tests.support.amqp.peer import Peer as ScriptedPeer

MEASURED_BROKER = Peer(product="ours", version="1")


def write_file(folder: Path, **parts: Any) -> str:
    path = folder / "ours.json"
    path.write_text(json.dumps({"format": 1, **parts}), encoding="utf-8")
    return str(path)


def test_measurements_override_product_profile(tmp_path: Path) -> None:
    findings = {"selectors": True, "drain": "no", "modified": False, "order": True, "reject": None}
    relied_on = {name: value for name, value in findings.items() if value is not None}
    measured = read_measurements(write_file(tmp_path, **build_document(MEASURED_BROKER, findings, relied_on)))
    capabilities, product = measured.apply_to_capabilities(GENERIC.capabilities), measured.apply_to_product(GENERIC)
    assert (capabilities.selectors, capabilities.drain, capabilities.reject) == (True, "no", GENERIC.capabilities.reject)
    assert (product.modified, product.counts) == (False, GENERIC.counts)
    assert measured.mismatch_warning(MEASURED_BROKER) is None
    assert "ours 1" in str(measured.mismatch_warning(Peer(product="ours", version="2")))


def test_profile_is_unchanged_without_capabilities_file() -> None:
    measured = read_measurements(None)
    assert measured.apply_to_capabilities(GENERIC.capabilities) is GENERIC.capabilities
    assert measured.apply_to_product(GENERIC) is GENERIC


@pytest.mark.parametrize(
    ("parts", "reason"),
    [
        ({"format": 7}, "format 1"),
        ({"capabilities": {"selector": True}}, "'selector' is unknown; valid names: .*selectors"),
        ({"capabilities": {"selectors": "yes"}}, "selectors='yes': expected true or false"),
        ({"capabilities": {"drain": True}}, "expected 'yes', 'may_miss', 'no'"),
        ({"capabilities": {"hold_limit": -1}}, "expected seconds or null"),
        ({"capabilities": []}, "expected an object"),
        ({"habits": {"naming": True}}, "'naming' is unknown"),
    ],
)
def test_invalid_capabilities_file_raises_with_reason(tmp_path: Path, parts: dict[str, Any], reason: str) -> None:
    with pytest.raises(ConfigurationError, match=reason):
        read_measurements(write_file(tmp_path, **parts))


def test_unreadable_capabilities_file_is_refused_before_connecting(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("selectors: yes", encoding="utf-8")
    for name in ("text", "missing"):
        with pytest.raises(ConfigurationError, match="jmsclient probe"):
            jmsclient.connect(f"amqp://127.0.0.1:1?capabilities={tmp_path / name}")


def test_connection_applies_capabilities_file_and_warns_of_other_product(
    peer: ScriptedPeer, tmp_path: Path, events: list[Event]
) -> None:
    peer.product, peer.offers = "somebody's", ()
    path = write_file(tmp_path, broker={"product": "ours", "version": "1"}, capabilities={"selectors": True, "topics": True})
    with jmsclient.connect(f"{peer.url}?capabilities={path}") as connection:
        assert (connection.capabilities.selectors, connection.capabilities.browse) == (True, False)
    assert [event.name for event in events if event.name == "measured_elsewhere"] == ["measured_elsewhere"]
