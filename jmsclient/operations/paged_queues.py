"""Reaches the messages that Artemis withholds from consumers while it pages a queue to disk.

Artemis reads only `max-read-page-bytes` of unsettled messages, 20 MB by default, and then answers a consumer as if the queue had
ended. A selector does not help. Browsers and management operations see the whole queue.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Final, NamedTuple

from jmsclient.destination import Destination, display_name, parse_destination
from jmsclient.errors import ConfigurationError, IllegalStateError, JmsClientError
from jmsclient.jms.connection import Connection
from jmsclient.message import Message
from jmsclient.message.copy_rules import kept_by_copy
from jmsclient.message.dead_letter import FAILED_AT
from jmsclient.operations.browse import physical_browser, properties_of, valid_timestamp
from jmsclient.system.shell import command_line
from jmsclient.transport.administration import DestinationStatistics
from jmsclient.transport.brokers.classic_names import is_classic
from jmsclient.transport.brokers.origin import was_moved

DEFAULT_READ_BYTES: Final = 20_000_000
"""Slightly less than the default of `max-read-page-bytes`."""


def may_page(connection: Connection) -> bool:
    """Return whether the broker is Artemis. Its Java client reports the same name as Classic's."""
    name = connection.metadata.provider_name.lower()
    capabilities = connection.capabilities
    return capabilities.browse and ("artemis" in name or (name == "activemq" and not is_classic(name, capabilities)))


def paging_advice(queue: Destination) -> str:
    """Explain why a browsed message is not delivered, and how to reach it."""
    return (
        f"another consumer holds it, or Artemis pages {display_name(queue)} and delivers only its head; remove earlier messages, "
        f"raise max-read-page-bytes, or use {command_line('destinations move --id')} over AMQP with management rights"
    )


def identity_of(message: Message) -> Hashable:
    """Return a value that is the same whether a message is browsed or received. Several dead letters can have one id."""
    body = None
    if message.message_id is None:
        with suppress(JmsClientError):
            body = hash(repr(message.content.body()))
    text = repr((message.message_id, sorted(kept_by_copy(properties_of(message)).items()), body))
    return blake2b(text.encode(errors="backslashreplace"), digest_size=16).digest()


class LetterFingerprint(NamedTuple):
    """What a `PagedQueue` needs to know of a message, which is much smaller than its content."""

    identity: Hashable
    message_id: str | None
    failure_time: float | None
    size: int

    @classmethod
    def of(cls, message: Message) -> LetterFingerprint:
        return cls(identity_of(message), message.message_id, _failure_time(message), message.arrival.size if message.arrival else 0)


class PagedQueue:
    """Lists and deletes the messages of a queue that its consumer does not get."""

    def __init__(self, connection: Connection, queue: Destination) -> None:
        self._connection = connection
        self._queue = parse_destination(queue.route)
        self._ids: Counter[str | None] = Counter()
        self._failures: Counter[tuple[str | None, float | None]] = Counter()

    def withheld(self, held: Sequence[LetterFingerprint]) -> Generator[Message, None, None]:
        """Yield the queue's messages except those that the caller holds, which a browser also shows if they are paged."""
        if (statistics := self._statistics()) is not None and not statistics.messages_current:
            return
        self._ids.clear()
        self._failures.clear()
        for letter in held:
            self._count(letter)
        unseen = Counter(letter.identity for letter in held)
        try:
            with physical_browser(self._connection, self._queue) as browser:
                for message in browser:
                    letter = LetterFingerprint.of(message)
                    if unseen[letter.identity]:
                        unseen[letter.identity] -= 1
                    else:
                        self._count(letter)
                        yield message
        except ConfigurationError as error:  # the user may consume, but not browse
            if statistics is not None or sum(letter.size for letter in held) >= DEFAULT_READ_BYTES:
                raise IllegalStateError(
                    f"Artemis may deliver only the head of {display_name(self._queue)}; allow browsing, or give --limit: {error}"
                ) from error

    def can_delete(self, message: Message, *, after_copy: bool) -> bool:
        """Return whether a management operation can select this message alone.

        A copy has the same id, and may fail again before the original is deleted. It then differs only if a worker wrote the
        original, because it has a later failure time, or the broker's record of a move.
        """
        if message.message_id is None:
            return False
        if _is_from_worker(message):
            return self._failures[message.message_id, _failure_time(message)] == 1
        return not after_copy and self._ids[message.message_id] == 1

    @contextmanager
    def paused(self, held_count: int) -> Iterator[None]:
        """Pause the queue, which `delete` requires. Raises IllegalStateError without rights, or beside another consumer."""
        statistics = self._statistics()
        if statistics is None or (statistics.pending_by_kind.unacknowledged or 0) > held_count:
            raise self.out_of_reach()
        administration = self._connection.administration
        has_paused = administration.pause_consumption(self._queue)
        try:
            yield
        finally:
            if has_paused:
                administration.resume_consumption(self._queue)

    def delete(self, messages: Sequence[Message]) -> set[str | None]:
        """Delete messages that `can_delete` accepts, and return the ids of those that remain."""
        from_workers = [message for message in messages if _is_from_worker(message)]
        others = [message for message in messages if not _is_from_worker(message)]
        failures = " OR ".join(f"{FAILED_AT} = {time!r}" for time in set(map(_failure_time, from_workers)))
        remaining = {message.message_id for message in messages}
        for group, selector in ((from_workers, f"({failures}) AND _AMQ_ORIG_QUEUE IS NULL"), (others, None)):
            if ids := list({str(message.message_id) for message in group}):
                remaining.difference_update(self._connection.administration.delete(self._queue, selector, message_ids=ids).done)
        return remaining

    def out_of_reach(self) -> IllegalStateError:
        return IllegalStateError(f"the broker does not deliver a selected message: {paging_advice(self._queue)}")

    def _count(self, letter: LetterFingerprint) -> None:
        self._ids[letter.message_id] += 1
        self._failures[letter.message_id, letter.failure_time] += 1

    def _statistics(self) -> DestinationStatistics | None:
        """Return the queue's statistics, or None without management rights."""
        if self._connection.capabilities.administration:
            with suppress(JmsClientError):
                return self._connection.administration.statistics(self._queue)
        return None


def _failure_time(message: Message) -> float | None:
    return valid_timestamp(properties_of(message).get(FAILED_AT))


def _is_from_worker(message: Message) -> bool:
    return _failure_time(message) is not None and not was_moved(message.content)
