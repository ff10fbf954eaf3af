"""Tests the default container id, which contains the host and process id so that an operator can find a stuck consumer."""

from __future__ import annotations

import pytest

from jmsclient_amqp.connection.container_id import container_id, parse_host_and_pid


@pytest.mark.parametrize("host", ["vm", "worker-7.shop.example", "a-1-b2"])
def test_host_and_pid_round_trip_through_container_id(host: str) -> None:
    generated = container_id(host, 1234, "0a1b2c3d4e5f")
    assert parse_host_and_pid(generated) == parse_host_and_pid(f"{generated}-receiver-1") == (host, 1234)


def test_unusual_host_name_is_sanitized() -> None:
    assert container_id("büro 7", 1, "ff") == "jmsclient-b.ro.7-1-ff"
    assert len(container_id("x" * 300, 1, "ff")) < 100
    assert container_id("", 1, "ff") == "jmsclient-unknown-1-ff"


@pytest.mark.parametrize(
    "other", [None, "", "shop", "jmsclient-0a1b2c", "jmsclient-vm-1234-0a1b2c3d4e5f6", "ID:vm-1234-0a1b2c3d4e5f"]
)
def test_foreign_container_id_yields_no_host_or_pid(other: str | None) -> None:
    assert parse_host_and_pid(other) == (None, None)
