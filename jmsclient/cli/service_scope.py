"""Decides which dead letters from queues `retry` and `drop` take, because all applications share the broker's dead letter queue.

`DeadLetterOwner` decides about those from a topic or stream, which only their own service may take.
"""

from __future__ import annotations

from collections import Counter

import click

from jmsclient.cli.output import echo
from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.message import Message
from jmsclient.operations.dead_letter_owner import UNNAMED, is_from_subscriber
from jmsclient.operations.dead_letters import DeadLetterFilter, displayed_origin, record_of
from jmsclient.system.shell import quote_argument


class ServiceScope:
    """The dead letters of `service`, and those that the filter names by a message id, an origin or a service.

    `leaves_in_doubt` excludes those that are In Doubt, as a bulk retry does.
    """

    def __init__(self, letter_filter: DeadLetterFilter, service: str, *, leaves_in_doubt: bool = False) -> None:
        self._filter = letter_filter
        self._service = service
        self._left: Counter[str] = Counter()
        """The number of matching dead letters that were not taken, by their description."""
        self._left_keys: set[str] = set()
        self._leaves_in_doubt = leaves_in_doubt
        self._left_in_doubt = 0
        self.is_unsure = False
        """Whether the command has no namespace and left every match, so that it probably lacks its settings."""

    @property
    def has_left_any(self) -> bool:
        return bool(self._left or self._left_in_doubt)

    def includes(self, message: Message, *, on_shared_queue: bool) -> bool:
        """Return whether the command may take a dead letter that matches the filter."""
        is_left_in_doubt = self._leaves_in_doubt and record_of(message).is_in_doubt
        return self._is_ours(message, on_shared_queue=on_shared_queue) and not is_left_in_doubt

    def _is_ours(self, message: Message, *, on_shared_queue: bool) -> bool:
        service = record_of(message).service
        if service == self._service or self._is_named(message) or is_from_subscriber(message):
            return True
        return service is None and (bool(self._filter.ids) or not on_shared_queue)

    def leave(self, message: Message, *, on_shared_queue: bool) -> None:
        """Count a matching dead letter that the command may not take."""
        if self._is_ours(message, on_shared_queue=on_shared_queue):
            self._left_in_doubt += 1
            return
        self._left[_describe(message)] += 1
        self._left_keys.update(self._filter.keys_of(message))

    def check(self, selected: list[Message]) -> None:
        """Say how many dead letters were left, and how to take them.

        Raises ClickException if only another service has a key, and ConfigurationError if a key is ambiguous.
        """
        echo(*(f"left {count:,} {description}" for description, count in self._left.most_common()), err=True)
        if self._left_in_doubt:
            advice = "check whether their work was done, and to take them, give their ids or --reason in_doubt"
            echo(f"left {self._left_in_doubt:,} In Doubt; {advice}", err=True)
        self.is_unsure = self._service == UNNAMED and bool(self._left) and not selected and not self._left_in_doubt
        for key in self._filter.missing(selected):
            if key in self._left_keys:
                raise click.ClickException(f"{key!r} names no dead letter of service {self._service!r}, so nothing was done")
        for key, origins in self._filter.origins_by_key(selected).items():
            if len(origins) > 1:
                names = ", ".join(sorted(display_name(origin) if origin else "unknown" for origin in origins))
                raise ConfigurationError(
                    f"{key!r} names dead letters of several origins ({names}), so nothing was done; give --from"
                )

    def _is_named(self, message: Message) -> bool:
        has_message_id = self._filter.ids_of(message) != self._filter.keys_of(message)
        return bool(self._filter.service or self._filter.origin or has_message_id)


def _describe(message: Message) -> str:
    if service := record_of(message).service:
        return f"of service {service!r}; to take them, give --service {quote_argument(service, 'NAME')}"
    if origin := displayed_origin(message):
        return f"of an unknown service; to take them, give --from {quote_argument(display_name(origin), 'DESTINATION')}"
    return "of an unknown service and origin; to take them, give their ids"
