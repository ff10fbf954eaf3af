"""The place of a parked message in a listing, and its form as a cursor."""

from __future__ import annotations

import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple
from urllib.parse import quote, unquote

from jmsclient.errors import ConfigurationError
from jmsclient.history.results import ParkedMessage

AGE_TOLERANCE = 1.0
"""The seconds by which two listings may disagree about when a message was parked."""
LAST_TIME = 1e18


class Place(NamedTuple):
    """A message's sort key, which does not change while the message waits. The store chooses the unit of `time`."""

    time: float
    trigger: str = ""
    source: str = ""
    id: str = ""

    @property
    def cursor(self) -> str:
        text = " ".join(quote(str(part), errors="surrogatepass") for part in self)
        return urlsafe_b64encode(text.encode()).decode().rstrip("=")

    @classmethod
    def parse(cls, cursor: str) -> Place:
        """Reverse `cursor`. An empty text is the place before all messages."""
        if not cursor:
            return cls(-LAST_TIME)
        with suppress(ValueError):
            at, trigger, source, id_ = (
                unquote(part, errors="surrogatepass") for part in urlsafe_b64decode(cursor + "==").split(b" ")
            )
            if abs(float(at)) < LAST_TIME:
                return cls(float(at), trigger, source, id_)
        raise ConfigurationError(f"after={cursor!r}: expected the cursor of a parked message")


def resume_listing(messages: Sequence[ParkedMessage], after: str) -> Iterator[ParkedMessage]:
    """Give cursors to a complete listing, and yield the messages behind `after`.

    If that message has gone, only ages tell where it was. Messages of nearly its age are then repeated rather than skipped.
    """
    start = Place.parse(after)
    now = time.time()
    places = [Place(now - message.age, message.trigger, message.source, message.id) for message in messages]
    first = next((number for number, place in enumerate(places, 1) if after and place[1:] == start[1:]), 0)
    for place, message in zip(places[first:], messages[first:], strict=True):
        if first or place.time >= start.time - AGE_TOLERANCE:
            yield replace(message, cursor=place.cursor)
