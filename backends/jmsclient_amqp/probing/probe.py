"""Implements `jmsclient probe` for AMQP: prepares a queue, runs every scenario, cleans up and builds the report."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from jmsclient.destination import Queue
from jmsclient.errors import ConfigurationError, IllegalStateError, JmsClientError
from jmsclient.transport.contract import Endpoint
from jmsclient.transport.probe import Finding, NoRedeliveryError, ProbeReport, ProbeRequest, Value
from jmsclient_amqp.probing.harness import MARKER_PROPERTY, SHORT_WAIT, Connect, ForeignMessageError, ProbeHarness
from jmsclient_amqp.probing.observation import Observation, Observations
from jmsclient_amqp.probing.scenarios import SCENARIOS, Scenario
from jmsclient_amqp.products.measurements import build_document

_DRAIN_TIMEOUT: Final = "2"
"""The drain timeout in seconds. It is short so that a broker that ignores drains does not delay the probe."""
_REDELIVERY_LIMIT: Final = 3


def probe(connect: Connect, endpoint: Endpoint, request: ProbeRequest) -> ProbeReport:
    """Measure a broker. Raises the errors of `connect`, and ConfigurationError if no usable queue is available."""
    probe_endpoint = Endpoint(**{**_fields(endpoint), "parameters": {**endpoint.parameters, "drain_timeout": _DRAIN_TIMEOUT}})
    harness = ProbeHarness(connect, probe_endpoint)
    try:
        _prepare_queue(harness, request)
        observations: Observations = {}
        findings = []
        for scenario in SCENARIOS:
            request.on_progress(next(iter(scenario.questions.values())))
            observations |= _run_scenario(
                harness, scenario, {name: observation.value for name, observation in observations.items()}
            )
            findings += [
                Finding(
                    name=name,
                    question=question,
                    measured=observations[name].value,
                    assumed=harness.assumed(name),
                    observation=observations[name].text,
                )
                for name, question in scenario.questions.items()
            ]
    except ForeignMessageError as error:
        hint = f"any remaining probe messages have the property {MARKER_PROPERTY} = '{harness.token}'"
        raise IllegalStateError(f"{harness.queue.address} is in use by another application: {error}; {hint}") from error
    finally:
        with suppress(JmsClientError, ForeignMessageError):
            _clean_up(harness)
        with suppress(JmsClientError):
            harness.transport.close(harness.deadline())
    return ProbeReport(
        peer=harness.transport.peer,
        findings=tuple(findings),
        leftovers=tuple(harness.leftovers),
        document=_document(harness, findings),
    )


def _fields(endpoint: Endpoint) -> dict[str, Any]:
    return {name: getattr(endpoint, name) for name in endpoint.__dataclass_fields__}


# -- preparing and removing the probe's queue -----------------------------------------------------------------------


def _prepare_queue(harness: ProbeHarness, request: ProbeRequest) -> None:
    """Choose the probe's queue.

    The order of preference is: the queue that the user named, a queue created through administration, a queue that the broker
    creates on first use, and a temporary queue.
    """
    if request.error_queue is not None:
        harness.dead_letter_queue = Queue(request.error_queue)
        harness.owns_dead_letter_queue = False
    if request.queue is not None:
        harness.queue = Queue(request.queue)
        _check_empty(harness)
        return
    with suppress(JmsClientError):
        administration = harness.open_administration()
        dead_letter_queue = Queue(f"{harness.queue.name}.dead")
        administration.create_queue(
            harness.queue.name, redelivery_limit=_REDELIVERY_LIMIT, error_destination=dead_letter_queue.name
        )
        harness.dead_letter_queue = dead_letter_queue
        harness.owns_dead_letter_queue = True
        harness.administration = administration
        return
    try:
        harness.send()
        harness.auto_created = True
        harness.purge()
    except JmsClientError as refusal:
        try:
            harness.use_temporary_queue()
        except JmsClientError:
            raise ConfigurationError(
                f"the probe cannot create a queue ({refusal}): specify an empty, unused one with --queue NAME"
            ) from refusal


def _check_empty(harness: ProbeHarness) -> None:
    try:
        with harness.open_receiver() as receiver:
            receiver.take(1, SHORT_WAIT)
    except ForeignMessageError as error:
        raise ConfigurationError(f"--queue {harness.queue.name}: it is not empty ({error})") from error


def _clean_up(harness: ProbeHarness) -> None:
    try:
        harness.purge()
    except JmsClientError as error:
        harness.leftovers.append(f"messages on {harness.queue.address}: {error}")
    if harness.administration is None:
        if harness.auto_created:
            harness.leftovers.append(f"the empty queue {harness.queue.address}: it cannot be deleted over AMQP")
        return
    for queue in (harness.queue, harness.dead_letter_queue):
        try:
            # The dead letter queue is never None if the probe created its queue through administration.
            harness.administration.delete_destination(queue)  # type: ignore[arg-type]
        except JmsClientError as error:
            harness.leftovers.append(f"{queue}: {error}")


# -- results --------------------------------------------------------------------------------------------------------


def _run_scenario(harness: ProbeHarness, scenario: Scenario, earlier: dict[str, Value]) -> Observations:
    try:
        observations = scenario.run(harness, earlier)
        harness.purge()
    except NoRedeliveryError:
        raise
    except (JmsClientError, ValueError) as error:  # a ValueError means that an expected message did not arrive
        harness.reconnect()
        return dict.fromkeys(scenario.questions, Observation(None, f"not measured: {error or type(error).__name__}"))
    return observations


def _document(harness: ProbeHarness, findings: list[Finding]) -> dict[str, Any]:
    measured = {finding.name: finding.measured for finding in findings}
    overrides = {
        finding.name: finding.measured for finding in findings if finding.measured is not None and not finding.is_conservative
    }
    return build_document(harness.transport.peer, measured, overrides)
