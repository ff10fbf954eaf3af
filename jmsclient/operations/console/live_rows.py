"""Answers the poll with which an open page keeps its rows current (OP-9). Thread-safe.

The page names the rows and groups that it shows, and the cost of the answer grows only with those. A source that is too large to
be read for each poll is not read, and `as_of` then says how old the answer is.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from jmsclient.errors import ConfigurationError
from jmsclient.history.names import HistoryNames
from jmsclient.history.report import Reporter
from jmsclient.operations.console.actions import ConsoleActions
from jmsclient.operations.console.dead_letter_index import DeadLetterIndex
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.keys import MessageKey, digest
from jmsclient.operations.console.live_outbox import LiveOutbox
from jmsclient.operations.console.outbox import REFUSED
from jmsclient.operations.console.overview import Overview
from jmsclient.operations.console.parked_census import take_census
from jmsclient.operations.console.parked_rows import current_rows
from jmsclient.operations.console.text import Json


@dataclass(frozen=True, kw_only=True, slots=True)
class ShownRows:
    """What a page shows. Invalid fields raise ConfigurationError.

    Args:
        view: The list whose totals are wanted: "in-doubt", "dead-letters" or "outbox".
        keys: The keys of the messages.
        groups: For each group of dead letters, its `reason`, its `last` and the error texts to count.
        version: The `version` of the outbox's groups that the page already has.
    """

    view: str = ""
    keys: list[str] = field(default_factory=list)
    groups: list[tuple[str, float, list[str]]] = field(default_factory=list)
    version: str = ""

    def __post_init__(self) -> None:
        if not _is_text_list(self.keys) or type(self.groups) is not list or not all(map(_is_group, self.groups)):
            raise ConfigurationError('expected {"keys": [KEY, …], "groups": [[REASON, UNTIL, [TEXT, …]], …]}')


class LiveRows:
    """Reads the present state of shown rows from their sources."""

    def __init__(self, deployment: Deployment, overview: Overview, letters: DeadLetterIndex, actions: ConsoleActions) -> None:
        self._deployment = deployment
        self._overview = overview
        self._letters = letters
        self._actions = actions
        self._outbox = LiveOutbox(deployment)

    def expire(self) -> None:
        """Forget what was read before an action."""
        self._outbox.expire()

    def current(self, shown: ShownRows) -> Json:
        """Return the changeable fields of each key in `rows`, and the totals of the view. Raises JmsClientError."""
        texts = {MessageKey.parse(text): text for text in shown.keys}
        by_kind: dict[str, list[MessageKey]] = defaultdict(list)
        for key in texts:
            by_kind[key.kind].append(key)
        answer: Json = {"as_of": None}
        rows = current_rows(self._deployment.histories().values(), by_kind["parked"]) if by_kind["parked"] else {}
        rows |= {key: {"version": self._entry_version(key)} for key in by_kind["any"] if key.trigger}
        if shown.view == "in-doubt":
            census = take_census(self._deployment.parking_histories())
            answer |= {"total": census.in_doubt, "followers": census.followers, "unread": census.unread}
        if shown.view == "dead-letters" or by_kind["dead"]:
            answer |= self._dead_letter_totals(shown)
            rows |= {key: {"state": "dead_letter" if self._letters.is_listed(key) else "gone"} for key in by_kind["dead"]}
        if shown.view == "outbox" or by_kind[REFUSED]:
            outbox_rows, totals = self._outbox.current(self._overview.outbox_triggers(), by_kind[REFUSED], shown.version)
            rows |= outbox_rows
            answer |= totals
        return answer | {"rows": {texts[key]: row for key, row in rows.items()}}

    def _dead_letter_totals(self, shown: ShownRows) -> Json:
        if not self._actions.in_progress():  # an action hides the letters that it has passed
            self._letters.follow()
        groups = {}
        for reason, until, texts in shown.groups:
            counts = self._letters.count_texts(reason, until)
            groups[reason] = {"count": counts.total(), "texts": [counts[text] for text in texts]}
        return {"groups": groups} | self._letters.totals()

    def _entry_version(self, key: MessageKey) -> str:
        """Return a value that changes with a search result's entry, because its whole trace is too costly for a poll."""
        histories = self._deployment.histories().values()
        reports = [report for each in histories for report in Reporter(each, HistoryNames(each), key.trigger).report([key.id])]
        return digest([(report.state, report.attempts) for report in reports])


def _is_text_list(value: object) -> bool:
    return type(value) is list and all(type(item) is str for item in value)


def _is_group(value: object) -> bool:
    match value:
        case [str(), int() | float(), texts]:
            return _is_text_list(texts)
    return False
