"""Sends dead letters in the background, so that a full error destination does not block the trigger.

Dead letters are sent in order, on a thread that exists while any are pending. That thread never uses the history or settles a
message: it passes its results to the pipeline. `send`, `tick` and `stop` require the pipeline lock.

Rules: TR-45.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError, MessageFormatError
from jmsclient.history.ids import stored_id_from_listing
from jmsclient.message import Message, PropertyValue
from jmsclient.message.dead_letter import (
    FAILED_AT,
    ORIGINAL_DESTINATION,
    DeadLetterRecord,
)
from jmsclient.trigger.state.queue_copies import copy_key
from jmsclient.trigger.state.work_item import history_id

MAX_ERROR_LENGTH = 500
CAPACITY_TIMEOUT = 30.0
"""Seconds that a dead letter may wait for send capacity.

The time counts from when the dead letter was queued, so that the waits of several blocked dead letters do not add up.
"""

SendMessage = Callable[[Destination, Message, dict[str, Any], float | None], None]
"""Sends a message with additional properties and waits for the confirmation. The last argument is a monotonic deadline."""
OnDone = Callable[[JmsClientError | None], None]
"""A callback that receives None once the broker has confirmed a dead letter (every member, for a join set), or else the error."""


@dataclass(frozen=True, slots=True)
class PendingDeadLetter:
    """A dead letter that waits to be sent. It consists of one message, or of all members of a join set."""

    destination: Destination
    messages: Sequence[Message]
    properties: dict[str, Any]
    deadline: float | None
    done: OnDone


class DeadLetterSender:
    """Sends one lane's dead letters on a background thread. `send_message` sends one message, and `wake` wakes the pipeline."""

    def __init__(self, name: str, clock: Clock, send_message: SendMessage, wake: Callable[[], None]) -> None:
        self._name = name
        self._clock = clock
        self._send_message = send_message
        self._wake = wake
        self._lock = threading.Lock()  # guards `_waiting` and `_sending`; never held during a send
        self._waiting: deque[PendingDeadLetter] = deque()
        self._sending = False
        """Whether the sending thread exists and will check `_waiting` again."""
        # Needs no lock, because append and popleft are atomic.
        self._results: deque[tuple[PendingDeadLetter, BaseException | None]] = deque()

    def send(self, destination: Destination, messages: Sequence[Message], properties: dict[str, Any], done: OnDone) -> None:
        """Queue the messages and return at once. A later `tick` calls `done` with the result."""
        letter = PendingDeadLetter(destination, messages, properties, self._clock.deadline(CAPACITY_TIMEOUT), done)
        with self._lock:
            self._waiting.append(letter)
            if self._sending:
                return
            self._sending = True
        threading.Thread(target=self._run, name=f"jmsclient-{self._name}-copies", daemon=True).start()

    def tick(self) -> None:
        """Call the `done` callback of each dead letter whose send has ended. Re-raises any error that is not a JmsClientError."""
        while self._results:
            letter, error = self._results.popleft()
            if error is not None and not isinstance(error, JmsClientError):
                raise error
            letter.done(error)

    def stop(self) -> None:
        """Drop the queued dead letters without waiting. A send in progress ends when its session is closed."""
        with self._lock:
            self._waiting.clear()

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._sending = False
                    return
                letter = self._waiting.popleft()
            error: BaseException | None = None
            try:
                for message in letter.messages:
                    self._send_message(letter.destination, message, _own_properties(message, letter.properties), letter.deadline)
            except BaseException as failure:  # noqa: BLE001  # passed to the pipeline in `tick`
                error = failure
            self._results.append((letter, error))
            self._wake()


def _own_properties(message: Message, properties: dict[str, Any]) -> dict[str, Any]:
    """Complete the properties for a member of a join set, which is requeued to its own destination."""
    if ORIGINAL_DESTINATION in properties:
        return properties
    try:
        return {**properties, ORIGINAL_DESTINATION: message.content.header("destination")}
    except MessageFormatError:
        return {**properties, ORIGINAL_DESTINATION: None}


def dead_letter_id(message: Message) -> tuple[str, str] | None:
    """Return a dead letter's history id, and the source of that id (such as "key" or "uuid"). Return None if it has no id.

    Raises MessageFormatError if the properties cannot be decoded.
    """
    record = DeadLetterRecord.read(message.content.properties())
    if record.key:
        return stored_id_from_listing(record.key), "key"
    key = history_id(message.content)
    return key and copy_key(key, record.first_queue)


def failed_run(properties: Mapping[str, PropertyValue]) -> str | None:
    """Return the history token of the failed handler run, as stored in a dead letter's properties.

    Return "" if the dead letter has no token, and None if the message is not a dead letter.
    """
    if FAILED_AT not in properties:
        return None
    return DeadLetterRecord.read(properties).failed_run or ""
