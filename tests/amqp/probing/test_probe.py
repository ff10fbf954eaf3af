"""Tests that `jmsclient probe` reproduces the documented measurements of each real broker and cleans up after itself."""

from __future__ import annotations

import json
import secrets
from pathlib import Path
from typing import Any

import pytest

import jmsclient
from jmsclient.errors import ConfigurationError, UnsupportedFeatureError
from jmsclient.transport.probe import Finding, ProbeReport, ProbeRequest
from jmsclient.transport.registry import find_backend, parse_url
from jmsclient_amqp.probing.scenarios import SCENARIOS
from tests.support.brokers.artemis import STRICT, UNBROWSABLE, Artemis

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]
MEASURED = Path(__file__).resolve().parents[3] / "docs" / "reference" / "measured"


def probe(url: str, **request: Any) -> ProbeReport:
    endpoint = parse_url(url)
    return find_backend(endpoint.scheme).probe(endpoint, ProbeRequest(**request))


def count_probe_messages(connection: jmsclient.Connection) -> int:
    """Return the number of probe messages on the shared dead letter queue."""
    return sum("jmsclient_probe" in message.properties for message in connection.create_session().create_browser("DLQ"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("broker", "file", "request_"),
    [
        ("artemis", "artemis", {}),
        ("broker_j", "broker-j", {}),
        ("classic", "activemq", {"error_queue": "ActiveMQ.DLQ"}),
        ("rabbitmq", "rabbitmq-3", {}),
        ("rabbitmq4", "rabbitmq-4", {}),
    ],
)
def test_probe_results_match_documented_measurements(
    broker: str, file: str, request_: dict[str, str], request: pytest.FixtureRequest
) -> None:
    report = probe(request.getfixturevalue(f"{broker}_url"), **request_)
    expected = json.loads((MEASURED / f"{file}.json").read_text(encoding="utf-8"))["found"]
    assert [finding.name for finding in report.findings] == [*expected]
    for finding in report.findings:
        again = Finding(
            name=finding.name,
            question="",
            measured=finding.measured,
            assumed=expected[finding.name],
            observation=finding.observation,
        )
        careful = finding.is_conservative or again.is_conservative  # an intermittent quirk may show in only one measurement
        assert finding.measured == expected[finding.name] or careful, finding
        assert not finding.differs, finding
    assert len(report.leftovers) == {"classic": 1, "rabbitmq": 2}.get(broker, 0), report.leftovers


@pytest.mark.slow
def test_probe_enables_features_of_unknown_broker(artemis_url: str, tmp_path: Path) -> None:
    """With the generic profile, selectors and transactions are unavailable until the broker has been measured."""
    unknown = f"{artemis_url}?provider=generic"
    with jmsclient.connect(unknown) as connection, pytest.raises(UnsupportedFeatureError):
        connection.create_session().create_consumer("live.unknown", "n = 1")
    with jmsclient.connect(artemis_url) as connection:  # the error queue also holds another application's message
        foreign_id = connection.create_session().create_producer("DLQ").send("somebody's")
        before = count_probe_messages(connection)
    report = probe(unknown, error_queue="DLQ")
    (reject,) = [finding for finding in report.findings if finding.name == "reject"]
    assert reject.measured == "dead_letter", reject
    with jmsclient.connect(artemis_url) as connection:
        (foreign,) = connection.create_session().create_browser("DLQ", f"JMSMessageID = '{foreign_id}'")
        assert foreign.delivery_count == 1
        assert count_probe_messages(connection) == before
    assert {finding.name for finding in report.findings if finding.differs} >= {
        "selectors",
        "browse",
        "transactions",
        "delayed_delivery",
    }
    path = tmp_path / "ours.json"
    path.write_text(json.dumps(report.document), encoding="utf-8")
    with jmsclient.connect(f"{unknown}&capabilities={path}") as connection:
        session = connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED)
        producer = session.create_producer(queue := f"live.{secrets.token_hex(6)}")
        for n in range(2):
            producer.send(str(n), properties={"n": n})
        session.commit()
        message = session.create_consumer(queue, "n = 1").receive(20)
        assert message is not None
        assert message.text == "1"
        session.commit()


def measure_only(monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    scenarios = [scenario for scenario in SCENARIOS if scenario.questions.keys() & names]
    monkeypatch.setattr("jmsclient_amqp.probing.probe.SCENARIOS", scenarios)


@pytest.mark.slow
@pytest.mark.parametrize("delay", [1.5, pytest.param(5, marks=pytest.mark.full)])
def test_delay_and_refused_rights_are_not_missing_features(artemis: Artemis, monkeypatch: pytest.MonkeyPatch, delay: float) -> None:
    expected = {"counts": True, "keeps_returned": False, "selectors": True, "browse": None, "transactions": True, "topics": None}
    measure_only(monkeypatch, *expected)
    report = probe(artemis.as_application(artemis.url), queue=artemis.strict_queue(UNBROWSABLE, redelivery_delay=delay))
    assert {name: report.document["found"][name] for name in expected} == expected
    assert False not in report.document["capabilities"].values()


@pytest.mark.slow
def test_topic_that_is_not_created_on_first_use_is_not_measured(artemis: Artemis, monkeypatch: pytest.MonkeyPatch) -> None:
    measure_only(monkeypatch, "topics")
    monkeypatch.setattr("jmsclient_amqp.probing.topics.Topic", lambda name: jmsclient.Topic(STRICT + name))
    report = probe(artemis.url, queue=artemis.strict_queue())
    assert "amqp:not-found" in report.findings[0].observation
    assert report.document["capabilities"] == {}


@pytest.mark.slow
def test_long_redelivery_delay_stops_the_probe(artemis: Artemis, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient_amqp.probing.delivery_counts.MAX_REDELIVERY_DELAY", 0.1)
    with pytest.raises(ConfigurationError, match="shorter redelivery delay"):
        probe(artemis.url, queue=artemis.strict_queue(redelivery_delay=600))


def test_probe_refuses_non_empty_queue_and_keeps_its_messages(artemis_url: str) -> None:
    queue = f"live.{secrets.token_hex(6)}"
    with jmsclient.connect(artemis_url) as connection:
        sent = connection.create_session().create_producer(queue).send("somebody's")
        with pytest.raises(ConfigurationError, match="not empty"):
            probe(artemis_url, queue=queue)
        message = connection.create_session().create_consumer(queue).receive(20)
        assert message is not None
        assert (message.message_id, message.delivery_count) == (sent, 1)


def test_probe_refuses_embedded_broker() -> None:
    with pytest.raises(UnsupportedFeatureError, match="fixed and documented"):
        probe("embedded:?private=yes")
