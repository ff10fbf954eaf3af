"""Records the triggers' own error destinations in the history, so that commands find dead letters while no worker runs."""

from __future__ import annotations

from contextlib import suppress

from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import InvalidDestinationError
from jmsclient.history.notices import NoticeBoard

SUBJECT = "error_destinations.1"
TTL = 90 * 86400.0
"""Seconds for which an error destination is remembered after a worker last recorded it."""


def record_error_destination(board: NoticeBoard, destination: Destination) -> None:
    """Record or renew an error destination. Raises HistoryUnavailableError."""
    board.post(SUBJECT, destination.route, "", TTL)


def recorded_error_destinations(board: NoticeBoard) -> list[Destination]:
    """Return the error destinations of the namespace, including former ones. Raises HistoryUnavailableError."""
    destinations = []
    for route in sorted(notice.name for notice in board.read(SUBJECT)):
        with suppress(InvalidDestinationError):
            destinations.append(parse_destination(route))
    return destinations
