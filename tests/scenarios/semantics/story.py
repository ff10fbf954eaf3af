"""The scenario that every case runs.

Five messages are sent, a to e. The application acknowledges a and leaves b unacknowledged. The event of the case happens while it
processes c. It then acknowledges every message until no more arrive. Finally it closes, and the remaining messages are checked.
"""

from __future__ import annotations

from typing import Any

from tests.scenarios.semantics.model import Delivery
from tests.scenarios.semantics.providers import Provider
from tests.scenarios.semantics.stage import Stage
from tests.scenarios.semantics.table import Case, Event, Feature, Place, Way

SHORT, LONG = 10.0, 150.0
"""Seconds. SHORT is a delay, and LONG is a time to live that ends while the application processes the message."""
SPECIAL: dict[Feature, dict[str, dict[str, Any]]] = {
    Feature.EXPIRY: {"b": {"time_to_live": SHORT / 2}, "c": {"time_to_live": LONG}},
    Feature.DELAY: {"b": {"delay": SHORT}},
    Feature.SELECTOR: {"b": {"selected": False}},
}
"""The send options for each feature, by message text."""


def play(case: Case, provider: Provider) -> None:
    """Run one case. An AssertionError lists the steps that succeeded and the step that broke the rules."""
    stage = Stage(
        case,
        provider,
        delay=SHORT if case.feature is Feature.REDELIVERY_DELAY else 0.0,
        limited=case.feature is Feature.LIMIT,
        selective=case.feature is Feature.SELECTOR,
    )
    try:
        for text in "abcde":
            stage.send(text, **SPECIAL.get(case.feature, {}).get(text, {}))
        happened = False
        while (delivery := stage.next()) is not None:
            _let_expire(stage, delivery)
            if delivery.text == "c" and (not happened or _again(case)):
                happened = True
                _event(stage)
            elif delivery.text == "b" and not happened:
                stage.finish()
            else:
                stage.acknowledge()
                stage.finish()
        stage.nothing_comes()
        if case.place is Place.QUEUE and case.way is Way.RECEIVE:
            stage.send("f")
            stage.others_take()  # An empty receive must leave no outstanding demand (RA-13).
    except BaseException:
        stage.application.end()
        raise
    stage.leave()


def _let_expire(stage: Stage, delivery: Delivery) -> None:
    """Let b expire in the buffer while the application processes a, and let c expire while it is being processed."""
    if stage.case.feature is Feature.EXPIRY and delivery.count == 1:
        stage.provider.wait({"a": 4 * SHORT, "c": LONG}.get(delivery.text, 0.0))


def _again(case: Case) -> bool:
    """Return whether the event happens at every delivery of c, until the redelivery limit is reached."""
    return case.feature is Feature.LIMIT and case.place is not Place.BROWSER and not case.taken


def _event(stage: Stage) -> None:
    """Perform the event of the case, and finish the current message."""
    match stage.case.event:
        case Event.STOP:
            stage.stop_and_start()
        case Event.TIME_OUT:
            stage.idle()
            if stage.case.place is Place.QUEUE and not stage.case.taken and not stage.provider.shares_late:
                stage.others_take()
        case Event.RECOVER | Event.ROLL_BACK:
            stage.recover()
            stage.finish()
            return
        case Event.RAISE:
            stage.fail()
            return
        case Event.CLOSE:
            stage.close()
            return
    stage.acknowledge()
    stage.finish()
