"""The story of every case.

Five messages are sent, a to e. The application acknowledges a, leaves b for later, and while it has c in hand the event of the case
happens. After that it acknowledges whatever comes, until nothing comes any more. Then it closes, and what is left is looked at.
"""

from __future__ import annotations

from typing import Any

from tests.scenarios.semantics.model import Delivery
from tests.scenarios.semantics.providers import Provider
from tests.scenarios.semantics.stage import Stage
from tests.scenarios.semantics.table import Case, Event, Feature, Place, Way

SHORT, LONG = 10.0, 150.0
"""Seconds: of a delay; and of a life that ends in the application's hands."""
SPECIAL: dict[Feature, dict[str, dict[str, Any]]] = {
    Feature.EXPIRY: {"b": {"time_to_live": SHORT / 2}, "c": {"time_to_live": LONG}},
    Feature.DELAY: {"b": {"delay": SHORT}},
    Feature.SELECTOR: {"b": {"selected": False}},
}
"""What is special about which message."""


def play(case: Case, provider: Provider) -> None:
    """Live through one case. An AssertionError says what went well, and which step went otherwise than the rules say."""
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
            stage.others_take()  # a receive that found nothing has left no demand behind (RA-13)
    except BaseException:
        stage.application.end()
        raise
    stage.leave()


def _let_expire(stage: Stage, delivery: Delivery) -> None:
    """While the application has a, b expires in the buffer; and c while the application has that."""
    if stage.case.feature is Feature.EXPIRY and delivery.count == 1:
        stage.provider.wait({"a": 4 * SHORT, "c": LONG}.get(delivery.text, 0.0))


def _again(case: Case) -> bool:
    """The event happens whenever c comes, until the redelivery limit ends that."""
    return case.feature is Feature.LIMIT and case.place is not Place.BROWSER and not case.taken


def _event(stage: Stage) -> None:
    """What happens to the application, and what becomes of the message that it has in hand."""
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
