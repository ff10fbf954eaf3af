"""Runs each `*_cases.py` of this folder against the IBM MQ double, in its own process: the test process must not start Java."""

from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers import ibm_mq_double

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.parametrize("cases", sorted(Path(__file__).parent.glob("*_cases.py")), ids=lambda path: path.stem)
def test_cases_pass_on_ibm_mq_double(cases, tmp_path):
    variables = {"CLASSPATH": ibm_mq_double.classpath(), "PYTHONPATH": str(Path(__file__).parents[3])}
    plugins = ("--noconftest", "-p", "no:cacheprovider", "-p", "tests.jvm.ibm_mq.fixtures")
    with Deployment(ibm_mq_double.URL, tmp_path, **variables) as deployment:
        assert "skipped" not in deployment.python("-m", "pytest", "-q", "--tb=short", *plugins, cases)


def test_reduced_runtime_refuses_ebcdic_text_and_names_the_remedy(tmp_path):
    program = """
import jpype
from jmsclient import events
from tests.jvm.ibm_mq.fixtures import put
from tests.support.waiting import wait_until

texts = []
events.subscribe(lambda event: event.name == "receive_failed" and texts.append(event.text))
put("GERMAN", "Größe".encode("cp273"), CodedCharSetId=273)
consumer = session.create_consumer("GERMAN")
wait_until(lambda: consumer.receive(0.1) or texts)
print(texts[0])

# IBM's client has its own table for these. It differs from Java's in the second text, and lets the invalid third one pass.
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
    options = "-XX:TieredStopAtLevel=1 --limit-modules=java.se,jdk.unsupported,jdk.net,jdk.zipfs"
    variables = {"CLASSPATH": ibm_mq_double.classpath(), "PYTHONPATH": str(Path(__file__).parents[3])}
    with Deployment(ibm_mq_double.URL, tmp_path, JMSCLIENT_JVM_OPTIONS=options, **variables) as deployment:
        assert "character set 273, as this reduced runtime has no module jdk.charsets; set JAVA_HOME" in deployment.script(program)
