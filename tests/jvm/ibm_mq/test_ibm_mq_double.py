"""Runs each `*_cases.py` of this folder against the IBM MQ double, in its own process: the test process must not start Java."""

from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support import versions
from tests.support.brokers import ibm_mq_double

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]
CASES = [
    pytest.param(path, id=path.stem, marks=[pytest.mark.full] if path.stem == "restart_cases" else [])
    for path in sorted(Path(__file__).parent.glob("*_cases.py"))
]


@pytest.mark.parametrize("cases", CASES)
def test_cases_pass_on_ibm_mq_double(cases, tmp_path):
    plugins = ("--noconftest", "-p", "no:cacheprovider", "-p", "tests.jvm.ibm_mq.fixtures")
    with Deployment(ibm_mq_double.URL, tmp_path, CLASSPATH=ibm_mq_double.classpath()) as deployment:
        assert "skipped" not in deployment.python("-m", "pytest", "-q", "--tb=short", *plugins, cases)


REFUSED = """
from jmsclient import events

texts = []
events.subscribe(lambda event: event.name == "receive_failed" and texts.append(event.text))
put("EBCDIC", {body!r}, CodedCharSetId={ccsid})
consumer = session.create_consumer("EBCDIC")
wait_until(lambda: consumer.receive(0.1) or texts)
assert "character set {ccsid}, as this reduced runtime has no module jdk.charsets; set JAVA_HOME" in texts[0], texts
"""
DEAD_LETTERED_IF_DOUBTFUL = """
import jpype

# IBM's table differs from Java's in the second text, and lets the invalid third one pass.
bodies = [b"\\x0e\\x45\\x62\\x0f", b"\\x0e\\x43\\xa1\\x0f", b"\\xc1\\xfe"]
for ccsid in (930, 5026):
    for body in bodies:
        put("JAPANESE", body, CodedCharSetId=ccsid)
worker, handled = jmsclient.Worker(URL), []

@worker.trigger("JAPANESE")
def read(text: str):
    handled.append(text)

with worker:
    wait_until(lambda: jpype.JClass("IbmMqDouble").depth("DLQ") == 4)
assert handled == ["\\u65e5"] * 2, handled
for letter in session.create_browser("DLQ"):
    assert "character set 930, as this reduced runtime" in str(letter.properties), letter.properties
for body in bodies[1:] * 2:
    assert bytes(jpype.JClass("IbmMqDouble").get("DLQ").data()).endswith(body)
"""


def run_on_reduced_runtime(program, folder):
    imports = "from tests.jvm.ibm_mq.fixtures import put\nfrom tests.support.waiting import wait_until\n"
    options = "-XX:TieredStopAtLevel=1 --limit-modules=java.se,jdk.unsupported,jdk.net,jdk.zipfs"
    with Deployment(ibm_mq_double.URL, folder, JMSCLIENT_JVM_OPTIONS=options, CLASSPATH=ibm_mq_double.classpath()) as deployment:
        deployment.script(imports + program)


def test_reduced_runtime_refuses_ebcdic_text_and_names_the_remedy(tmp_path):
    run_on_reduced_runtime(REFUSED.format(body="Größe".encode("cp273"), ccsid=273), tmp_path)


def test_reduced_runtime_misreads_no_japanese_text(tmp_path):
    has_own_table = versions.IBM_MQ.startswith("9.")
    program = DEAD_LETTERED_IF_DOUBTFUL if has_own_table else REFUSED.format(body=b"\x0e\x43\xa1\x0f", ccsid=930)
    run_on_reduced_runtime(program, tmp_path)
