"""Counts and forgets the history keys of the dead letters that an operator drops in the console (TR-70.9)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress

from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history.document_history import DocumentHistory
from jmsclient.message import Message
from jmsclient.operations.console.dead_letter_index import ListedLetter
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.text import Json, pluralize
from jmsclient.operations.dead_letters import record_of
from jmsclient.operations.dropped_keys import count_keys, forget_keys, has_key_to_forget, names_its_entry


class DeadLetterKeys(ExitStack):
    """The keys of one drop. Another service's are looked for in its namespace of this service's stores, as the command does."""

    def __init__(self, deployment: Deployment, by: str, *, keep: bool) -> None:
        super().__init__()
        self._deployment = deployment
        self._by = by
        self._keep = keep
        self._other_histories: dict[str, list[DocumentHistory]] = {}
        self.forgotten = 0
        self._with_key = 0
        self._unreached = 0

    def preview(self, letters: Sequence[ListedLetter]) -> Json:
        """Count the keys that the drop of these letters would forget, and those of other services that it cannot reach.

        A letter whose entry cannot be checked now counts as one key, and `exact` is then false.
        """
        messages = [letter.message for letter in letters if letter.has_key and letter.message is not None]
        unchecked = sum(letter.has_key for letter in letters) - len(messages)
        keys = unreached = 0
        try:
            for histories, members, is_own in self._by_service(messages):
                found = min(len(members), sum(count_keys(history, members) for history in histories))
                keys += found
                unreached += 0 if is_own else len(members) - found
        except HistoryUnavailableError:
            return {"keys": unchecked + len(messages), "exact": False, "unreached": 0}
        return {"keys": keys + unchecked, "exact": not unchecked, "unreached": unreached}

    def forget(self, messages: Sequence[Message]) -> None:
        """Forget the keys of these dead letters, unless they are to be kept. Raises HistoryUnavailableError."""
        for histories, members, is_own in self._by_service(messages):
            with_key = sum(map(has_key_to_forget, members))
            forgotten = sum(forget_keys(history, members, self._by, keep=self._keep) for history in histories)
            self.forgotten += forgotten
            self._with_key += with_key
            self._unreached += 0 if is_own else with_key - forgotten

    def sentences(self) -> list[str]:
        """Say what the drop has done to the keys."""
        if not self._with_key:
            return []
        if self._keep:
            return [f"Kept {pluralize(self._with_key, 'key')}, so a resend is skipped."]
        sentences = [f"Forgot {pluralize(self.forgotten, 'key')}{', so a resend runs' if self.forgotten else ''}."]
        if self._unreached:
            sentences.append(f"Did not find {pluralize(self._unreached, 'key')} of another service, which may skip a resend.")
        return sentences

    def _by_service(self, messages: Iterable[Message]) -> Iterator[tuple[list[DocumentHistory], list[Message], bool]]:
        """Yield the histories that may have the keys of each service's dead letters, those letters, and whether it is this one."""
        by_service: dict[str | None, list[Message]] = defaultdict(list)
        for message in filter(names_its_entry, messages):
            by_service[record_of(message).service].append(message)
        for service, members in by_service.items():
            own = list(self._deployment.histories().values())
            if service is None or service in (self._deployment.name, *(history.namespace for history in own)):
                yield own, members, True
            else:
                yield own + self._histories_of(service), members, False

    def _histories_of(self, service: str) -> list[DocumentHistory]:
        if service not in self._other_histories:
            opened = []
            with suppress(ConfigurationError):  # any sender can write a name that no namespace can have
                opened = [self.enter_context(history) for history in self._deployment.open_namespace(service)]
            self._other_histories[service] = opened
        return self._other_histories[service]
