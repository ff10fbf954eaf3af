"""Keeps two services from skipping each other's messages because they share a namespace by accident (TR-33).

A history object keeps its own namespace, whatever the worker's name. The worker never changes it, because existing entries and the
outboxes of other processes are in it. Instead, workers in the default namespace announce which topics and streams they consume.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from uuid import uuid4

from jmsclient.destination import Destination, Topic, display_name
from jmsclient.errors import ConfigurationError, HistoryUnavailableError, JmsClientError
from jmsclient.events import emit
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.owner import is_dead, this_process
from jmsclient.outbox import Outbox
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.worker.watcher_thread import WatcherThread

CONSUMERS = "consumers.1"
"""The subject of the announcements."""
TTL = 30.0
"""Seconds for which a worker that was killed on another machine still counts as running."""
REFRESH_INTERVAL = 10.0

_local_announcements: dict[str, tuple[DocumentHistory, str]] = {}
"""The announcements for histories that have no notices. Only workers that share such an object see each other."""


def warn_of_other_namespaces(worker: str, declarations: Sequence[Declaration], outbox: Outbox | None) -> None:
    """Warn about each history and outbox whose namespace is neither chosen nor the worker's name."""
    histories = _histories(declarations)
    for history in histories:
        if not history.has_chosen_namespace and history.namespace != worker:
            risk = "so services that share it can skip each other's messages as Duplicates"
            _warn(worker, type(history).__name__, history.namespace, f"{risk}. {namespace_remedy(worker)}")
    if outbox is None or outbox.explicit_namespace or outbox.namespace == worker:
        return
    if not any(history is outbox.history for history in histories):  # otherwise the history's remedy covers the outbox
        advice = (
            f"so services that share it relay each other's messages. Pass namespace={worker!r} to the Outbox, or to its history, "
            f"in every process that sends. Existing rows stay in {outbox.namespace!r} and need a relay there; "
            f"to keep using them, pass namespace={outbox.namespace!r}"
        )
        _warn(worker, "Outbox", outbox.namespace, advice)


def _warn(worker: str, store: str, namespace: str, advice: str) -> None:
    text = f"worker {worker!r}: its {store} uses the namespace {namespace!r}, {advice}"
    emit("worker", "namespace_differs", text, level=logging.WARNING, worker=worker, namespace=namespace)


def namespace_remedy(worker: str) -> str:
    """Return how a worker leaves the default namespace, and what happens to its rows."""
    if worker == "default":
        change = "Set Worker(name=…) (NAMESPACE under Django), and pass the same name as namespace= to a history object"
    else:
        change = f"Pass namespace={worker!r} to the history"
    return (
        f"{change}. Existing rows (completed ids, parked and unsent messages, stream positions) stay in 'default' and are "
        "no longer read; the one service that keeps them passes namespace='default'"
    )


def _histories(declarations: Iterable[Declaration]) -> list[DocumentHistory]:
    return list({id(declared.history): declared.history for declared in declarations if declared.history is not None}.values())


@dataclass(frozen=True, kw_only=True, slots=True)
class AnnouncedSource:
    """A topic or stream that a trigger consumes. The fields are the JSON format of the announcements."""

    address: str
    is_stream: bool
    trigger: str
    selector: str | None
    subscription: str | None
    client_id: str | None

    def collides_with(self, other: AnnouncedSource) -> bool:
        """Return whether a shared namespace makes one of the two triggers skip messages that both should handle."""
        if self.address != other.address:
            return False
        if self.subscription is not None and self.subscription == other.subscription:
            if self.is_stream:
                return True  # they share one position
            if self.client_id == other.client_id:
                return False  # the broker divides the messages between them, as on a queue
        may_be_disjoint = bool(self.selector and other.selector) and self.selector != other.selector
        return self.trigger == other.trigger and not may_be_disjoint


class Announcement:
    """The topics and streams that one run consumes with one history. Its methods raise the history's errors."""

    def __init__(self, worker: str, history: DocumentHistory) -> None:
        self._worker = worker
        self._history = history
        self._sources: tuple[AnnouncedSource, ...] = ()
        self._key = uuid4().hex
        self._is_posted = False
        self._is_reported = False

    def add(self, sources: Sequence[AnnouncedSource]) -> None:
        """Announce more sources. Raises ConfigurationError for a collision."""
        self._sources += tuple(sources)
        self._refuse_collision()  # before posting, so that a refused service cannot get another one refused
        self.post()
        self._refuse_collision()  # of two services that start together, at least one sees the other
        if self._worker == "default":
            self._warn_of_unnamed(sources)

    def _warn_of_unnamed(self, sources: Sequence[AnnouncedSource]) -> None:
        """Warn of another worker without a name. It may be a replica, so this one is not refused."""
        unnamed = [other for worker, other in self._others() if worker == self._worker and other.subscription is None]
        for own in sources:
            if any(map(own.collides_with, unnamed)):
                text = (
                    f"another running worker without a name also consumes {display_name(own.address)} in the history's namespace "
                    f"'default'. If that is another service, each skips the other's messages. {namespace_remedy(self._worker)}"
                )
                emit("worker", "namespace_unnamed", text, level=logging.WARNING, worker=self._worker, namespace="default")

    def post(self) -> None:
        text = json.dumps({"worker": self._worker, "owner": this_process(), "sources": list(map(asdict, self._sources))})
        if self._history.notices is None:
            _local_announcements[self._key] = self._history, text
        else:
            self._history.notices.post(CONSUMERS, self._key, text, TTL)
        self._is_posted = True

    def withdraw(self) -> None:
        if self._is_posted and self._history.notices is not None:
            self._history.notices.post(CONSUMERS, self._key, "", 0.0)
        _local_announcements.pop(self._key, None)

    def _refuse_collision(self) -> None:
        """Raise ConfigurationError for a collision, unless a replica is running already: refusing this one would not end it."""
        others = self._others()
        if all(worker != self._worker for worker, _ in others) and (text := self._collision(others)):
            raise ConfigurationError(text)

    def report_collision(self) -> None:
        """Log a collision that the start did not prevent, for example because the history was unavailable."""
        text = self._collision(self._others())
        if text and not self._is_reported:
            emit("worker", "namespace_shared", text, level=logging.ERROR, worker=self._worker, namespace=self._history.namespace)
        self._is_reported = bool(text)

    def _collision(self, others: Iterable[tuple[str, AnnouncedSource]]) -> str | None:
        for worker, source in others:
            if worker != self._worker and any(source.collides_with(own) for own in self._sources):
                return (
                    f"worker {self._worker!r}: the running service {worker!r} also consumes {display_name(source.address)} in the "
                    f"history's namespace 'default', so each would skip the other's messages. {namespace_remedy(self._worker)}"
                )
        return None

    def _others(self) -> list[tuple[str, AnnouncedSource]]:
        """Return the sources of the other running workers, with the workers' names. A chosen namespace is never checked."""
        if self._history.has_chosen_namespace:
            return []
        if self._history.notices is None:
            texts = {key: text for key, (history, text) in _local_announcements.copy().items() if history is self._history}
        else:
            texts = {notice.name: notice.text for notice in self._history.notices.read(CONSUMERS)}
        others = []
        for key, text in texts.items():
            with suppress(ValueError, KeyError, TypeError, RecursionError):  # a damaged notice must not keep a worker from starting
                posted = json.loads(text)
                if key != self._key and not is_dead(posted["owner"]):
                    others += [(posted["worker"], AnnouncedSource(**source)) for source in posted["sources"]]
        return others


class NamespaceGuard:
    """Announces a run's topics and streams from `start` until `stop`. An unavailable history is tried again later."""

    def __init__(self, worker: str, declarations: Sequence[Declaration], client_id: str | None) -> None:
        self._worker = worker
        self._declarations = declarations
        self._client_id = client_id
        self._announcements: dict[int, Announcement] = {}  # by the `id` of the history
        self._thread = WatcherThread(self._run, name="jmsclient-namespace")

    def start(self) -> None:
        """Raise ConfigurationError if another running service would take this one's messages. Call `stop` in any case."""
        for history in _histories(self._declarations):
            sources = [
                self._source(declared, source, is_stream=source.offset is not None)
                for declared in self._declarations
                if declared.history is history
                for source in declared.destinations
                if isinstance(source, Topic) or source.offset is not None
            ]
            self._announce(history, sources)

    def add_streams(self, declared: Declaration, streams: Iterable[Destination]) -> None:
        """Announce a started trigger's streams without an offset, which look like queues until then. Raises as `start` does."""
        if declared.history is not None:
            self._announce(
                declared.history, [self._source(declared, each, is_stream=True) for each in streams if each.offset is None]
            )

    def _source(self, declared: Declaration, source: Destination, *, is_stream: bool) -> AnnouncedSource:
        return AnnouncedSource(
            address=source.address,
            is_stream=is_stream,
            trigger=declared.name,
            selector=declared.selector,
            subscription=declared.subscription,
            client_id=self._client_id,
        )

    def _announce(self, history: DocumentHistory, sources: Sequence[AnnouncedSource]) -> None:
        if history.namespace != "default" or not sources:
            return
        announcement = self._announcements.setdefault(id(history), Announcement(self._worker, history))
        if self._thread.ident is None:
            self._thread.start()
        with suppress(HistoryUnavailableError):
            announcement.add(sources)

    def stop(self) -> None:
        """Withdraw the announcements."""
        self._thread.stop()

    def _run(self) -> None:
        while self._thread.pause(REFRESH_INTERVAL):
            for announcement in list(self._announcements.values()):
                with suppress(JmsClientError):
                    announcement.post()
                    announcement.report_collision()
        for announcement in list(self._announcements.values()):
            with suppress(JmsClientError):  # the announcement will expire instead
                announcement.withdraw()
