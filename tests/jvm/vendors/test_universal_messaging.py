"""Runs `universal_messaging_cases.py` in a process that has its own JVM."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.jms_providers import build
from tests.support.brokers.launching import compiled

HERE = Path(__file__).parent
pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.rule("TR-58")]


def test_publishing_pause_cases_pass(tmp_path):
    jars = compiled(HERE / "pom.xml", HERE / "WebLogicStandIn.java", "vendor-clients").split(":")
    jars = [jar for jar in jars if "com.ibm" not in Path(jar).name]
    environment = {**os.environ, "CLASSPATH": ":".join([*jars, str(build(HERE / "paused_realm", jars))])}
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "--noconftest", str(HERE / "universal_messaging_cases.py")]
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=200, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
