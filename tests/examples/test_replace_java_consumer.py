"""Runs `examples/replace_java_consumer` as its README says: on the embedded broker, and on Artemis's Java client over TLS."""

import re
import shutil
import signal
import subprocess
import sys

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import SMALL_JVM, ArtemisCore
from tests.support.example_projects import EXAMPLES, assert_tests_pass

FOLDER = EXAMPLES / "replace_java_consumer"
OUTPUT = re.search(r"```text\n(.*?)```", (FOLDER / "README.md").read_text(encoding="utf-8"), re.DOTALL)[1].splitlines()
pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    yield from started(ArtemisCore, tmp_path_factory)


def test_embedded_demo_prints_what_the_readme_shows(tmp_path):
    command = [sys.executable, FOLDER / "embedded_demo.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200, check=False)
    assert (result.stdout.splitlines(), result.stderr) == (OUTPUT, "")


@pytest.mark.real
def test_java_producer_is_served_over_tls(broker, tmp_path):
    service, reply = (FOLDER / "ledger_service.py").read_text(encoding="utf-8"), "    if delivery.message.reply_to:"
    report = '    with open("persistent.txt", "a") as file: print(delivery.message.persistent, file=file)\n'
    (tmp_path / "ledger_service.py").write_text(service.replace(reply, report + reply), encoding="utf-8")
    shutil.copytree(broker.certificates, tmp_path, dirs_exist_ok=True)
    (tmp_path / "lib").symlink_to(broker.jars)
    settings = (FOLDER / "jmsclient.toml").read_text().replace("61616", str(broker.tls_port)).replace('"app"', f'"{broker.user}"')
    tls = 'cert_file = "client.pem"\nkey_file = "client.key"\ntls ='
    (tmp_path / "jmsclient.toml").write_text(settings.replace("# tls =", tls).replace("# ca_file", "ca_file"))
    variables = {"JMSCLIENT_PASSWORD": broker.password, "JMSCLIENT_CONFIG": str(tmp_path / "jmsclient.toml")}
    with Deployment("", tmp_path, **variables) as deployment:
        for name in [name for name in deployment.environment if name.startswith(("JMSCLIENT_REQUIRE_", "JMSCLIENT_TEST_"))]:
            del deployment.environment[name]  # the worker would warn that it is not a setting
        worker = deployment.start("-m", "jmsclient", "run", "ledger_service:worker")
        command = ["java", *SMALL_JVM, "-cp", "lib/*", FOLDER / "OrderProducer.java", f"tcp://127.0.0.1:{broker.port}", broker.user]
        producer = subprocess.run(command, cwd=tmp_path, env=deployment.environment, capture_output=True, text=True, check=False)
        assert producer.stdout.splitlines() == OUTPUT[2:], producer.stderr + deployment.log.read_text()
        deployment.wait_for(lambda: OUTPUT[1] in deployment.log.read_text())
        deployment.stop(worker, signal.SIGTERM)
    log = deployment.log.read_text()
    assert re.findall(r"price of \w+ is \d+", log) == OUTPUT[:2]
    assert (tmp_path / "persistent.txt").read_text().split() == ["True", "True"]
    assert "Read ahead is used" in log
    assert "WARNING" not in log
    assert (tmp_path / "ledger.txt").read_text() == "A-1 2 tea\nA-2 2 coffee\n"


@pytest.mark.real
@pytest.mark.full
def test_fixture_runs_the_examples_tests_through_the_java_client(broker):
    assert_tests_pass(["replace_java_consumer"], f"--jms-url={broker.url}")
