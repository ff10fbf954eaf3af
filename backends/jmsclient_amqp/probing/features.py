"""Probes browsing, selectors, delayed delivery and transactions. Each is tried, because advertised support can be wrong."""

from __future__ import annotations

from typing import Final

from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, UnsupportedFeatureError
from jmsclient.transport.contract import ACCEPT, RELEASE
from jmsclient_amqp.probing.harness import LATE, SOON, Stage, header_of
from jmsclient_amqp.probing.observation import Found, Known, Seen, brief, taken

_REFUSED: Final = (ConfigurationError, ConnectionLostError, UnsupportedFeatureError)


def browses(stage: Stage, known: Known) -> Found:
    """Whether looking leaves messages where they are."""
    sent = stage.send(2)
    try:
        with stage.hand(kind="browse") as one:
            shown = one.take(2, LATE)
            one.settle(shown, ACCEPT)  # where that is still to be done, it removes what was to be looked at only
    except _REFUSED as error:
        return {"browse": Seen(False, f"refused: {brief(error)}")}
    with stage.hand() as one:
        left = one.take(2, LATE)
        one.settle(left, ACCEPT)
    works = len(shown) == len(left) == len(sent)
    return {"browse": Seen(works, f"{len(shown)} of 2 messages shown, {len(left)} left on the queue")}


def selects(stage: Stage, known: Known) -> Found:
    """Whether a selector chooses, and not only says that it does."""
    stage.send(2, properties=lambda number: {"colour": "red" if number else "blue"})
    try:
        with stage.hand(selector="colour = 'red'") as one:
            found = one.take(1, LATE) + one.take(1, SOON)
            colours = [one.content.properties()["colour"] for one in found]
    except _REFUSED as error:
        return {"selectors": Seen(False, f"refused: {brief(error)}")}
    return {"selectors": Seen(colours == ["red"], f"selected red, received {' and '.join(map(str, colours)) or 'nothing'}")}


def times(stage: Stage, known: Known) -> Found:
    """Whether a message can come later, and what the time to live says of one that has waited."""
    now = stage.clock.wall()
    stage.send(timestamp=now, expiration=now + 60.0)
    stage.clock.wakeup().wait(SOON * 1.2)
    with stage.hand() as one:
        (message,) = one.take(1)
        left = header_of(message).ttl
        one.settle([message], ACCEPT)
    down = left is not None and left < 60_000 - SOON * 1000
    found = {
        "counts_down": Seen(down, f"time left of 60 s after {SOON * 1.2:g} s: {'none' if left is None else f'{left / 1000:g} s'}")
    }
    sent_at = stage.clock.monotonic()
    now = stage.clock.wall()
    try:
        stage.send(timestamp=now, delivery_time=now + SOON * 2)
    except JmsClientError as error:
        return found | {"delayed_delivery": Seen(False, f"refused: {brief(error)}")}
    with stage.hand() as one:
        came = one.take(1, SOON * 2 + LATE)
        after = stage.clock.monotonic() - sent_at
        one.settle(came, ACCEPT)
    return found | {"delayed_delivery": Seen(bool(came) and after > SOON * 1.8, f"a delay of {SOON * 2:g} s took {after:.1f} s")}


def transactions(stage: Stage, known: Known) -> Found:
    """Whether sends and accepts are undone by a rollback, and done by a commit."""
    try:
        session = stage.transport.open_session(transacted=True, deadline=stage.deadline())
        stage.send(session=session)
        session.rollback(redelivery_delay=0.0, deadline=stage.deadline())
        kept = stage.send(session=session)
        with stage.hand() as one:
            early = one.take(1, SOON / 4)
            one.settle(early, RELEASE)
        session.commit(stage.deadline())
        session.close(stage.deadline())
        with stage.hand(transacted=True) as one:
            found = one.take(1, LATE) + one.take(1, SOON / 2)
            one.settle(found, ACCEPT)
            one.session.rollback(redelivery_delay=0.0, deadline=stage.deadline())
    except JmsClientError as error:
        stage.renew()  # some end the connection rather than say no
        return {"transactions": Seen(False, f"refused: {brief(error)}")}
    works = not early and [one.content.body() for one in found] == kept == taken(stage, 1)
    return {"transactions": Seen(works, "rollback and commit worked" if works else "a rollback or a commit had no effect")}
