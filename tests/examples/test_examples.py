"""Runs the tests of the examples. Examples that need a server run against a real server."""

from __future__ import annotations

import os
import runpy
import subprocess
from pathlib import Path

import pytest

from jmsclient.transport.registry import parse_url
from tests.support.brokers.launching import compiled
from tests.support.environment import needs_lua
from tests.support.example_projects import EXAMPLES, assert_tests_pass

pytestmark = pytest.mark.timeout(300)  # the first test may have to download the broker


@pytest.mark.slow
def test_examples_without_a_server_pass() -> None:
    migrations = ["replace_java_consumer", "from_celery", "from_stomp", "from_proton"]
    assert_tests_pass(["parcels", "orders", "request_reply", "bridge", "java_producer", *migrations])


@pytest.mark.slow
@needs_lua
def test_shop_example_passes() -> None:
    assert_tests_pass(["shop"])


@pytest.mark.real
def test_bridge_and_request_reply_examples_pass_on_artemis(artemis_url: str) -> None:
    assert_tests_pass(["bridge", "request_reply"], f"--jms-url={artemis_url}")


@pytest.mark.real
def test_bank_example_passes_on_postgresql(postgresql_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABASE_URL", postgresql_url)
    assert_tests_pass(["postgresql"])


@pytest.mark.real
def test_java_producer_receives_one_label_per_parcel(
    artemis_url: str, java: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = EXAMPLES / "java_producer"
    classpath = compiled(folder / "pom.xml", folder / "ParcelProducer.java", "parcel-producer")
    broker = parse_url(artemis_url)
    command = ["java", "-Xmx64m", "-XX:TieredStopAtLevel=1", "-cp", classpath, "ParcelProducer", f"amqp:{broker.address}"]
    environment = {**os.environ, "BROKER_USER": str(broker.username), "BROKER_PASSWORD": str(broker.password)}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JMSCLIENT_URL", artemis_url)
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(folder / "jmsclient.toml"))
    with runpy.run_path(str(folder / "shipping.py"))["worker"]:
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=150, check=False)
    assert result.stdout.splitlines() == ["1: To Oslo", "2: To Lima"], result.stderr
