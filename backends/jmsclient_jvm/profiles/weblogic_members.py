"""Consumes and browses all members of a WebLogic distributed queue. WebLogic's own consumer is bound to one member."""

from __future__ import annotations

import logging
import re
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import jpype

from jmsclient.events import emit
from jmsclient_jvm.errors import describe, find_secrets

DISCOVERY_TIMEOUT = 5.0
REBALANCE_INTERVAL = 1.0
"""While the members are unknown, a consumer is reopened after this many seconds, so that WebLogic binds it to another member."""
MEMBER_RETRY_DELAY = 2.0
"""Seconds for which a member is skipped after a failed receive, so that the other members are served."""
_PAUSED = re.compile(r"(?i)[\s\[(]paused(?![\w/@!-]|\.\w)|Paused\w*Exception")
"""Matches the word, but not a part of a destination's name."""
_EXTENSIONS = "weblogic.jms.extensions"
_UNKNOWN_MEMBER = ""


def is_pause(exception: Any) -> bool:
    """Return whether a Java exception says that a destination is paused. Oracle documents neither its class nor its text."""
    has_other_meaning = re.search("NameNotFound|Security|Selector|RolledBack", type(exception).__name__)
    return not has_other_meaning and _PAUSED.search(describe(exception)) is not None


class QueueMembers:
    """The available members of one queue, as Oracle's destination availability helper reports them. Thread-safe."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_physical = False
        """Whether the destination is known not to be a distributed queue."""
        self.partitions: list[str] = []
        """The members' JNDI names, if the destination is a partitioned distributed topic."""
        self.available: dict[str, Any] = {}
        """The members' Java destinations by JNDI name. The dictionary is replaced and never changed, so readers need no lock."""
        self.last_served = ""
        """The member that delivered the last message to any consumer. The next poll starts with the following member."""
        self.failing: set[str] = set()
        self.retry_at: dict[str, float] = {}
        """The monotonic time until which each member is skipped."""
        self.secrets: list[str] = []
        self._lock = threading.Lock()  # serialises changes to `available`
        self._reported = threading.Event()
        self._registration: Any = None

    def watch(self, environment: Mapping[str, str]) -> None:
        """Subscribe to the queue's availability, and wait for the first report.

        Without Oracle's helper, the members stay unknown.
        """
        self.secrets = find_secrets(None, environment)
        callbacks = {
            "onDestinationsAvailable": self._add,
            "onDestinationsUnavailable": self._remove,
            "onFailure": lambda *_: self._reported.set(),
        }
        with suppress(TypeError, jpype.JException):  # TypeError: this client version lacks the availability helper class
            helper = jpype.JClass(f"{_EXTENSIONS}.JMSDestinationAvailabilityHelper").getInstance()
            listener = jpype.JProxy(f"{_EXTENSIONS}.DestinationAvailabilityListener", dict=callbacks)
            self._registration = helper.register(jpype.java.util.Hashtable(dict(environment)), self.name, listener)
            self._reported.wait(DISCOVERY_TIMEOUT)

    def close(self) -> None:
        """Unsubscribe from the queue's availability. Idempotent."""
        registration, self._registration = self._registration, None
        if registration is not None:
            with suppress(jpype.JException):
                registration.unregister()

    def _add(self, _name: str, details: Any) -> None:
        types = jpype.JClass(f"{_EXTENSIONS}.DestinationDetail")
        if any(detail.getType() != types.DESTINATION_TYPE_DD_QUEUE for detail in details):
            partitioned = getattr(types, "DESTINATION_TYPE_PARTITIONED_DT", None)
            partitions = [str(detail.getJNDIName()) for detail in details if detail.getType() == partitioned]
            if self.name not in partitions and not self.is_physical:
                self.partitions = partitions
            self.is_physical = True
        else:
            added = {str(detail.getJNDIName()): detail.getDestination() for detail in details}
            with self._lock:
                self.available = self.available | added
        self._reported.set()

    def _remove(self, _name: str, details: Any) -> None:
        names = {str(detail.getJNDIName()) for detail in details}
        with self._lock:
            self.available = _without(self.available, names)


def _without(members: dict[str, Any], names: set[str]) -> dict[str, Any]:
    return {name: member for name, member in members.items() if name not in names}


class MemberConsumers:
    """Polls the members of a distributed queue in turn, within one session.

    It implements the part of MessageConsumer that the receivers call.
    """

    def __init__(self, members: QueueMembers, queue: Any, open_consumer: Callable[[Any], Any]) -> None:
        self._members = members
        self._queue = queue
        self._open = open_consumer
        self._consumers: dict[str, Any] = {}
        self._rebalance_at = time.monotonic() + REBALANCE_INTERVAL
        # Open a consumer now, so that an invalid selector or a missing permission raises at once.
        self._poll(lambda _consumer: None, first_only=True)

    def receive(self, milliseconds: int) -> Any:
        """Return an available message from any member. If there is none, wait up to `milliseconds` on the first member in polling
        order.
        """
        message = self.receiveNoWait()
        return self._poll(lambda consumer: consumer.receive(milliseconds), first_only=True) if message is None else message

    def receiveNoWait(self) -> Any:  # noqa: N802  the JMS name
        """Return a waiting message of any member, or None."""
        return self._poll(lambda consumer: consumer.receiveNoWait())

    def close(self) -> None:
        """Close the members' consumers."""
        for name in list(self._consumers):
            self._close(name)

    def _poll(self, call: Callable[[Any], Any], *, first_only: bool = False) -> Any:
        """Call each member's consumer until a call returns a message.

        Skip a member that is paused or cannot be opened, unless all fail. Raise any other error of a receive, because the session
        may now hold a message that a commit would lose.
        """
        sources = self._sources()
        errors = {}
        for name, source in sources:
            try:
                if name not in self._consumers:
                    self._consumers[name] = self._open(source)
                message = call(self._consumers[name])
            except jpype.JException as error:
                may_hold_message = name in self._consumers and not is_pause(error)
                self._close(name)
                errors[name] = error
                if may_hold_message:
                    self._members.retry_at[name] = time.monotonic() + MEMBER_RETRY_DELAY
                    self._members.last_served = name
                    raise
                if len(errors) == len(sources):
                    raise
                continue
            self._members.failing.discard(name)
            if message is not None:
                self._members.last_served = name
            if message is not None or first_only:
                break
        for name in errors.keys() - self._members.failing:
            self._report(name, errors[name])
        return message

    def _sources(self) -> list[tuple[str, Any]]:
        """Return the members in polling order.

        First close the consumers of members that are no longer available. While the members are unknown, also replace the queue's
        consumer every `REBALANCE_INTERVAL` seconds.
        """
        sources = self._members.available or {_UNKNOWN_MEMBER: self._queue}
        names_to_close = self._consumers.keys() - sources.keys()
        if (now := time.monotonic()) >= self._rebalance_at:
            self._rebalance_at = now + REBALANCE_INTERVAL
            if _UNKNOWN_MEMBER in self._consumers:
                with suppress(jpype.JException):  # the successor opens first, so that the queue always has a consumer
                    successor = self._open(self._queue)
                    self._close(_UNKNOWN_MEMBER)
                    self._consumers[_UNKNOWN_MEMBER] = successor
        for name in names_to_close:
            self._close(name)
        last = self._members.last_served
        due = [name for name in sources if self._members.retry_at.get(name, now) <= now]
        return [(name, sources[name]) for name in sorted(due or sources, key=lambda name: (name <= last, name))]

    def _close(self, name: str) -> None:
        if (consumer := self._consumers.pop(name, None)) is not None:
            with suppress(jpype.JException):  # the member's server may be down
                consumer.close()

    def _report(self, name: str, error: Any) -> None:
        self._members.failing.add(name)
        queue = self._members.name
        reason = describe(error, self._members.secrets)
        text = f"member {name} of the distributed queue {queue} fails, so its messages wait; check its server: {reason}"
        emit("jvm", "queue_member_failed", text, level=logging.WARNING, destination=queue, member=name)


class MemberBrowsers:
    """Browses the members' messages, one member after another. It implements QueueBrowser and its Enumeration."""

    def __init__(self, browsers: list[Any]) -> None:
        self._browsers = browsers
        self._remaining = [browser.getEnumeration() for browser in browsers]

    def getEnumeration(self) -> MemberBrowsers:  # noqa: N802  the JMS name
        """Return the enumeration of all messages."""
        return self

    def hasMoreElements(self) -> bool:  # noqa: N802
        """Return whether a member has another message."""
        while self._remaining and not self._remaining[0].hasMoreElements():
            del self._remaining[0]
        return bool(self._remaining)

    def nextElement(self) -> Any:  # noqa: N802
        """Return the next message, after `hasMoreElements` has found one."""
        return self._remaining[0].nextElement()

    def close(self) -> None:
        """Close the members' browsers."""
        for browser in self._browsers:
            browser.close()
