"""The files that must repeat a version agree with `tests/support/versions.py`."""

import json
import re

import pytest

from tests.support import versions
from tests.support.docs import ROOT

DOCUMENTED = {
    "Artemis": versions.ARTEMIS_RANGE,
    "Artemis's client": versions.ARTEMIS_CLIENT_RANGE,
    "ActiveMQ Classic": versions.CLASSIC_RANGE,
    "Qpid Broker-J": [versions.BROKER_J],
    "RabbitMQ": [versions.RABBITMQ_NEWEST],
    "OpenMQ": [versions.OPENMQ],
    "WildFly": [versions.WILDFLY],
    "IBM MQ": versions.IBM_MQ_RANGE,
    "Redis": [versions.REDIS],
    "PostgreSQL": [versions.POSTGRESQL],
    "MySQL": [versions.MYSQL],
}
IN_EXAMPLES = {
    "activemq-client": versions.OPENWIRE_CLIENT,
    "artemis-jakarta-client": versions.ARTEMIS_CLIENT_NEWEST,
    "jackson-datatype-jsr310": versions.JACKSON,
    "postgresql": versions.POSTGRESQL_JDBC,
    "qpid-jms-client": versions.QPID_JMS,
    "slf4j-nop": versions.SLF4J,
    "spring-context": versions.SPRING,
    "spring-jms": versions.SPRING,
}
"""The examples' Maven files name their versions themselves, because users copy them."""


def dependencies(folder):
    """Return the artifact and the version of each dependency in the Maven files below a folder."""
    text = "".join(file.read_text(encoding="utf-8") for file in (ROOT / folder).rglob("pom*.xml"))
    return set(re.findall(r"<dependency>\s*<groupId>.*?<artifactId>(.*?)</artifactId>\s*<version>(.*?)<", text, re.DOTALL))


@pytest.mark.parametrize("server", DOCUMENTED)
def test_manual_names_the_tested_versions(server):
    page = (ROOT / "docs" / "reference" / "brokers.md").read_text(encoding="utf-8")
    row = next(line for line in page.splitlines() if line.startswith(f"| {server}"))
    expected = [".".join(version.split(".")[:2]) for version in DOCUMENTED[server]]
    assert re.findall(r"\d[\d.]*", row)[-len(expected) :] == expected


@pytest.mark.parametrize(
    ("file", "server"), [("artemis", "Artemis"), ("activemq", "ActiveMQ Classic"), ("broker-j", "Qpid Broker-J")]
)
def test_measurements_are_of_the_newest_version(file, server):
    measured = json.loads((ROOT / "docs" / "reference" / "measured" / f"{file}.json").read_bytes())
    assert measured["broker"]["version"] == DOCUMENTED[server][-1]


def test_maven_files_of_the_tests_take_their_versions_from_the_module():
    assert {version for _, version in dependencies("tests")} - {f"${{{name}}}" for name in vars(versions)} == set()


def test_maven_files_of_the_examples_name_the_tested_versions():
    assert dependencies("examples") == set(IN_EXAMPLES.items())
