"""Tests the command, environment and health check of examples/containers on real servers, without containers."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
from uuid import uuid4

import pytest
import yaml

from jmsclient.settings import VARIABLES
from jmsclient.transport.registry import parse_url
from tests.support.cli import (
    CommandLine,
    jmsclient,  # noqa: F401
)
from tests.support.docs import ROOT
from tests.support.endpoints import TOKEN, get, wait_for_status
from tests.support.waiting import wait_until

FOLDER = ROOT / "examples" / "containers"
SERVICE = yaml.safe_load((FOLDER / "compose.yaml").read_text(encoding="utf-8"))["services"]["worker"]
CONTEXT = FOLDER / SERVICE["build"]["context"]


def instructions(name: str) -> list[str]:
    dockerfile = (CONTEXT / SERVICE["build"]["dockerfile"]).read_text(encoding="utf-8")
    return re.findall(rf"^{name} (.*)", dockerfile.replace("\\\n", ""), re.MULTILINE)


def container_settings() -> dict[str, str]:
    image_settings = dict(pair.split("=") for line in instructions("ENV") for pair in shlex.split(line))
    return {name: value for name, value in (image_settings | SERVICE["environment"]).items() if name.startswith("JMSCLIENT_")}


def test_container_files_are_consistent_and_allow_graceful_stop() -> None:
    copied = [source for line in instructions("COPY") if "--from" not in line for source in line.split()[:-1]]
    assert [source for source in copied if not (CONTEXT / source).exists()] == []
    settings = container_settings()
    assert settings.keys() <= set(VARIABLES.values())
    assert float(SERVICE["stop_grace_period"].removesuffix("s")) > float(settings["JMSCLIENT_GRACE"])


@pytest.mark.parametrize("name", ["Dockerfile", "ibm_mq/Dockerfile"])
def test_image_installs_an_init_process_and_starts_through_it(name: str) -> None:
    """Kubernetes adds none, and a worker that is process 1 collects zombies."""
    dockerfile = (FOLDER / name).read_text(encoding="utf-8")
    (entry_point,) = re.findall(r"^ENTRYPOINT (.*)", dockerfile, re.MULTILINE)
    assert json.loads(entry_point) == ["tini", "--"]
    assert re.search(r"apt-get install .* tini\b", dockerfile)


@pytest.mark.rule("OP-5")
@pytest.mark.real
@pytest.mark.timeout(300)  # the first test may have to download the broker
def test_container_command_deduplicates_messages_across_both_processes(
    jmsclient: CommandLine,  # noqa: F811
    artemis_url: str,
    redis_url: str,
) -> None:
    broker = parse_url(artemis_url)
    text = json.dumps(container_settings())
    for in_container, local in {
        "shop@artemis:5672": f"{broker.username}@{broker.address.strip('/')}",
        "redis://redis:6379/0": redis_url,
        "/run/secrets/": "",
        "/tmp/": "",
        "0.0.0.0:8161": "0",
        "${HTTP_TOKEN:?see README.md}": TOKEN,
    }.items():
        assert in_container in text
        text = text.replace(in_container, local)
    settings = json.loads(text)
    jmsclient.write(*SERVICE["secrets"], broker.password)
    jmsclient.write("app.py", (FOLDER / "app.py").read_text(encoding="utf-8"))

    running = jmsclient.start(*json.loads(instructions("CMD")[0])[1:], **settings)
    running.wait_for('"started"', 2)
    url = re.findall(r'"url": ?"(http://[^"]+)"', running.text())[0]
    wait_for_status(f"{url}/readyz", 200, "ready")
    check = json.loads(instructions("HEALTHCHECK")[0].partition("CMD")[2].replace("http://127.0.0.1:8161", url))
    subprocess.run([sys.executable, *check[1:]], check=True, timeout=60)

    sent = jmsclient("send", "shipments", '{"order": 7}', "--count", "6", "--property", f"uuid=order-{uuid4()}", **settings)
    assert sent.returncode == 0, sent.stderr
    duplicates = 'jmsclient_trigger_duplicate_total{trigger="queue:///shipments"} 5.0'
    wait_until(lambda: duplicates in get(f"{url}/metrics", Authorization=f"Bearer {TOKEN}")[1])
    for command in ("config", "triggers list", "in-doubt list"):
        assert jmsclient(*command.split(), **settings).returncode == 0
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0
    assert running.text().count("shipped order 7") == 1
