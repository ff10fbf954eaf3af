"""The scenario that every case runs.

Five messages are sent, a to e. The application acknowledges a and leaves b unacknowledged. The event of the case happens while it
processes c. It then acknowledges every message until no more arrive. Finally it closes, and the remaining messages are checked.
"""

from __future__ import annotations

from typing import Any

from tests.scenarios.semantics.cases import Case, Event, Feature, ReceiveStyle, SourceKind
from tests.scenarios.semantics.harness import ModelHarness
from tests.scenarios.semantics.model import Delivery
from tests.scenarios.semantics.providers import Provider

SHORT, LONG = 10.0, 150.0
"""Seconds. SHORT is a delay, and LONG is a time to live that ends while the application processes the message."""
SEND_OPTIONS: dict[Feature, dict[str, dict[str, Any]]] = {
    Feature.EXPIRY: {"b": {"time_to_live": SHORT / 2}, "c": {"time_to_live": LONG}},
    Feature.DELAY: {"b": {"delay": SHORT}},
    Feature.SELECTOR: {"b": {"selected": False}},
}
"""The send options for each feature, by message text."""


def run_scenario(case: Case, provider: Provider) -> None:
    """Run one case. An AssertionError lists the steps that succeeded and the step that broke the rules."""
    harness = ModelHarness(
        case,
        provider,
        delay=SHORT if case.feature is Feature.REDELIVERY_DELAY else 0.0,
        limited=case.feature is Feature.LIMIT,
        selective=case.feature is Feature.SELECTOR,
    )
    try:
        for text in "abcde":
            harness.send(text, **SEND_OPTIONS.get(case.feature, {}).get(text, {}))
        happened = False
        while (delivery := harness.next()) is not None:
            _let_expire(harness, delivery)
            if delivery.text == "c" and (not happened or _event_repeats(case)):
                happened = True
                _perform_event(harness)
            elif delivery.text == "b" and not happened:
                harness.finish()
            else:
                harness.acknowledge()
                harness.finish()
        harness.check_nothing_arrives()
        if case.source_kind is SourceKind.QUEUE and case.style is ReceiveStyle.RECEIVE:
            harness.send("f")
            harness.check_other_consumer()  # An empty receive must leave no outstanding demand (RA-13).
    except BaseException:
        harness.application.end()
        raise
    harness.shut_down()


def _let_expire(harness: ModelHarness, delivery: Delivery) -> None:
    """Let b expire in the buffer while the application processes a, and let c expire while it is being processed."""
    if harness.case.feature is Feature.EXPIRY and delivery.count == 1:
        harness.provider.wait({"a": 4 * SHORT, "c": LONG}.get(delivery.text, 0.0))


def _event_repeats(case: Case) -> bool:
    """Return whether the event happens at every delivery of c, until the redelivery limit is reached."""
    return case.feature is Feature.LIMIT and case.source_kind is not SourceKind.BROWSER and not case.taken


def _perform_event(harness: ModelHarness) -> None:
    """Perform the event of the case, and finish the current message."""
    match harness.case.event:
        case Event.STOP:
            harness.stop_and_start()
        case Event.TIME_OUT:
            harness.idle()
            if harness.case.source_kind is SourceKind.QUEUE and not harness.case.taken and not harness.provider.defers_release:
                harness.check_other_consumer()
        case Event.RECOVER | Event.ROLL_BACK:
            harness.recover()
            harness.finish()
            return
        case Event.RAISE:
            harness.fail()
            return
        case Event.CLOSE:
            harness.close()
            return
    harness.acknowledge()
    harness.finish()
