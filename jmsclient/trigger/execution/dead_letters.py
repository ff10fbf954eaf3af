"""Sends dead letters in the background, so that a full error destination does not block the trigger.

A dead letter is a copy of the failed message. Dead letters are sent in order, on a thread that exists while any are pending. That
thread never uses the history or settles a message: it passes its results to the pipeline. `send`, `tick` and `stop` require the
pipeline lock.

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
from jmsclient.errors import JmsClientError, MessageFormatError, describe_error, printable
from jmsclient.events import frames_of
from jmsclient.history.contract import stored_id_from_listing
from jmsclient.message import Message, PropertyValue
from jmsclient.transport import origin
from jmsclient.trigger.state.work_item import history_id

ORIGINAL_DESTINATION = origin.ORIGINAL_DESTINATION
TRIGGER = origin.TRIGGER
KEY = "JMS_jmsclient_key"
"""The property that holds the business key from `id_from`, in the form in which the history stores it."""
REASON = "JMS_jmsclient_reason"
ERROR_TYPE = "JMS_jmsclient_error_type"
ERROR_TEXT = "JMS_jmsclient_error_text"
ERROR_AT = "JMS_jmsclient_error_at"
DELIVERIES = "JMS_jmsclient_deliveries"
FAILED_AT = origin.FAILED_AT
FAILED_RUN = "JMS_jmsclient_failed_run"
"""The property with the history token of the failed run. The token identifies a dead letter that is requeued later (TR-70)."""
STREAM_SUBSCRIPTION = "JMS_jmsclient_stream_subscription"
"""The property that names the failed trigger's subscription, if it is to a stream. The address of a stream looks like a queue's."""
PUT_BACK = "put_back"
"""The reason stored with a parked copy of a requeued dead letter."""
MAX_ERROR_LENGTH = 500
CAPACITY_TIMEOUT = 30.0
"""Seconds that a dead letter may wait for send capacity.

The time counts from when the dead letter was queued, so that the waits of several blocked dead letters do not add up.
"""

SendCopy = Callable[[Destination, Message, dict[str, Any], float | None], None]
"""Sends a message with additional properties and waits for the confirmation. The last argument is a monotonic deadline."""
OnDone = Callable[[JmsClientError | None], None]
"""A callback that receives None once the broker has confirmed a dead letter (every member, for a join set), or else the error."""


@dataclass(frozen=True, slots=True)
class PendingCopy:
    """A dead letter that waits to be sent. It consists of one message, or of all members of a join set."""

    destination: Destination
    messages: Sequence[Message]
    properties: dict[str, Any]
    deadline: float | None
    done: OnDone


class DeadLetterSender:
    """Sends one lane's dead letters on a background thread. `send_copy` sends one message, and `wake` wakes the pipeline."""

    def __init__(self, name: str, clock: Clock, send_copy: SendCopy, wake: Callable[[], None]) -> None:
        self._name = name
        self._clock = clock
        self._send_copy = send_copy
        self._wake = wake
        self._lock = threading.Lock()  # guards `_waiting` and `_sending`; never held during a send
        self._waiting: deque[PendingCopy] = deque()
        self._sending = False
        """Whether the sending thread exists and will check `_waiting` again."""
        # Needs no lock, because append and popleft are atomic.
        self._results: deque[tuple[PendingCopy, BaseException | None]] = deque()

    def send(self, destination: Destination, messages: Sequence[Message], properties: dict[str, Any], done: OnDone) -> None:
        """Queue the messages and return at once. A later `tick` calls `done` with the result."""
        copy = PendingCopy(destination, messages, properties, self._clock.deadline(CAPACITY_TIMEOUT), done)
        with self._lock:
            self._waiting.append(copy)
            if self._sending:
                return
            self._sending = True
        threading.Thread(target=self._run, name=f"jmsclient-{self._name}-copies", daemon=True).start()

    def tick(self) -> None:
        """Call the `done` callback of each dead letter whose send has ended. Re-raises any error that is not a JmsClientError."""
        while self._results:
            copy, error = self._results.popleft()
            if error is not None and not isinstance(error, JmsClientError):
                raise error
            copy.done(error)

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
                copy = self._waiting.popleft()
            error: BaseException | None = None
            try:
                for message in copy.messages:
                    address = _sent_to(message)  # each member of a join set is requeued to its own destination
                    origin_property = {} if ORIGINAL_DESTINATION in copy.properties else {ORIGINAL_DESTINATION: address}
                    self._send_copy(copy.destination, message, {**copy.properties, **origin_property}, copy.deadline)
            except BaseException as failure:  # noqa: BLE001  # passed to the pipeline in `tick`
                error = failure
            self._results.append((copy, error))
            self._wake()


def _sent_to(message: Message) -> str | None:
    try:
        address: str | None = message.content.header("destination")
    except MessageFormatError:
        return None
    return address


def dead_letter_id(message: Message) -> tuple[str, str] | None:
    """Return a dead letter's history id, and the source of that id (such as "key" or "uuid"). Return None if it has no id.

    Raises MessageFormatError if the properties cannot be decoded.
    """
    key = message.content.properties().get(KEY)
    return (stored_id_from_listing(key), "key") if key and isinstance(key, str) else history_id(message.content)


def failed_run(properties: Mapping[str, PropertyValue]) -> str | None:
    """Return the history token of the failed handler run, as stored in a dead letter's properties.

    Return "" if the dead letter has no token, and None if the message is not a dead letter.
    """
    if FAILED_AT not in properties:
        return None
    token = properties.get(FAILED_RUN)
    return token if isinstance(token, str) else ""


def failure_properties(
    message: Message, destination: str | None, reason: str, error: BaseException | None, now: float, failed_run: str | None = None
) -> dict[str, PropertyValue]:
    """Return the properties that describe a failure on its dead letter. They overwrite those of an earlier failure.

    `failed_run` is the history's token for the failed run, if there is one.
    """
    properties: dict[str, PropertyValue] = {
        REASON: reason,
        DELIVERIES: message.delivery_count,
        FAILED_AT: now,
    }
    if destination is not None:
        properties[ORIGINAL_DESTINATION] = destination
    if failed_run is not None:
        properties[FAILED_RUN] = failed_run
    if error is not None:
        properties[ERROR_TYPE] = type(error).__name__
        properties[ERROR_AT] = printable(" > ".join(frames_of(error)), MAX_ERROR_LENGTH)
        properties[ERROR_TEXT] = describe_error(error, MAX_ERROR_LENGTH)  # one line, because a line feed would break a STOMP header
    return properties
