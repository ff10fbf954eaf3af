"""Runs each `*_cases.py` file in its own process, because a process can have only one JVM and one classpath."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.certificates import STORE_PASSWORD, make_certificates
from tests.support.brokers.jms_providers import build
from tests.support.brokers.launching import compiled

HERE = Path(__file__).parent
pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.parametrize(
    ("cases", "excluded_jars"),
    [("ibm_mq", "allclient"), ("ibm_mq", "jakarta"), ("weblogic", "com.ibm")],
    ids=["ibm-jakarta", "ibm-javax", "weblogic"],
)
def test_vendor_cases_pass_in_separate_process(cases, excluded_jars, tmp_path):
    jars = compiled(HERE / "pom.xml", HERE / "WebLogicStandIn.java", "vendor-clients").split(":")
    jars.append(str(build(HERE / "weblogic_helper", jars)))
    environment = {**os.environ, "CLASSPATH": ":".join(jar for jar in jars if excluded_jars not in Path(jar).name)}
    if cases == "ibm_mq":
        for name in ("trusted", "untrusted"):
            make_certificates(tmp_path / name, "app")
        options = f"-Djavax.net.ssl.trustStore=trusted/trust.p12 -Djavax.net.ssl.trustStorePassword={STORE_PASSWORD}"
        environment["JMSCLIENT_JVM_OPTIONS"] = options
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "--noconftest", str(HERE / f"{cases}_cases.py")]
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=200, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
