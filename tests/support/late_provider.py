"""Stand-ins for an outside service that records a request late and can lose its answer.

A stand-in that records and answers at once hides the two ways in which a handler repeats a call: it retries a request whose answer
was lost, or it trusts a lookup that does not show the first request yet.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from io import StringIO
from typing import Any
from unittest.mock import ANY

import httpx2

from jmsclient import Worker
from jmsclient.testing import Jms


@dataclass(frozen=True)
class Reaction:
    """What the provider does with one request to charge."""

    answer: int | Exception = 200
    """The answer's status, or the error that the client raises instead."""
    state: str | None = "paid"
    """The state of the resulting payment, or None if the request has no effect."""
    text: str | None = None
    """The answer's body, if that is not the payment's state."""
    headers: dict[str, str] = field(default_factory=dict)
    is_late: bool = False
    """Whether a lookup misses the payment."""


class LateProvider:
    """An HTTP payment provider with `POST /payments` and `GET /payments/ID`. It honours the header `Idempotency-Key`.

    Requests to charge get the given reactions in turn, and the last one repeats. With `replays`, a key that has had an effect gets
    its first answer again, as from Stripe. Otherwise it gets the current state, as from PayPal.
    """

    def __init__(self, *reactions: Reaction, replays: bool = False) -> None:
        self._reactions = reactions or (Reaction(),)
        self._replays = replays
        self.posts = 0
        self.charges: list[int] = []
        self.states: dict[int, str] = {}
        self.failing_lookups: list[httpx2.Response | Exception] = []
        self._first_answers: dict[str, tuple[int, str]] = {}
        self._hidden: set[int] = set()

    def client(self) -> httpx2.Client:
        return httpx2.Client(base_url="http://provider.test", transport=httpx2.MockTransport(self.respond))

    def clear(self) -> None:
        self.posts = 0
        for records in (self.charges, self.states, self._first_answers, self._hidden):
            records.clear()

    def respond(self, request: httpx2.Request) -> httpx2.Response:
        return self._charge(request) if request.method == "POST" else self._look_up(int(request.url.path.rpartition("/")[2]))

    def _look_up(self, order: int) -> httpx2.Response:
        if self.failing_lookups:
            if isinstance(failure := self.failing_lookups.pop(0), Exception):
                raise failure
            return failure
        if order in self._hidden or order not in self.states:
            return httpx2.Response(404, text="no such payment")
        return httpx2.Response(200, text=self.states[order])

    def _charge(self, request: httpx2.Request) -> httpx2.Response:
        reaction = self._reactions[min(self.posts, len(self._reactions) - 1)]
        self.posts += 1
        order, key = json.loads(request.content)["id"], request.headers.get("Idempotency-Key")
        if self._replays and key in self._first_answers:
            status, text = self._first_answers[key]
            return httpx2.Response(status, text=text)
        if reaction.state is not None:
            self.states[order] = reaction.state
            if key not in self._first_answers:
                self.charges.append(order)
            if key is not None:
                self._first_answers.setdefault(key, (reaction.answer if isinstance(reaction.answer, int) else 200, reaction.state))
            if reaction.is_late:
                self._hidden.add(order)
        if isinstance(reaction.answer, Exception):
            raise reaction.answer
        text = self.states.get(order, "") if reaction.text is None else reaction.text
        return httpx2.Response(reaction.answer, headers=reaction.headers, stream=httpx2.ByteStream(text.encode()))


class LateFiles:
    """Replaces a `Path` whose files stand in for a service. A write takes effect, but reads miss it."""

    def __init__(self, *, loses_answers: bool = False) -> None:
        self.writes: list[str] = []
        self._loses_answers = loses_answers

    def __truediv__(self, name: str) -> LateFiles:
        return self

    def mkdir(self, *, exist_ok: bool) -> None:
        pass

    def exists(self) -> bool:
        return False

    is_file = exists

    def write_text(self, text: str) -> None:
        self.writes.append(text)
        if self._loses_answers:
            raise TimeoutError("the service did not answer")

    @contextmanager
    def open(self, mode: str, encoding: str) -> Iterator[StringIO]:
        yield (file := StringIO())
        self.write_text(file.getvalue())


class LateRecords(dict[Any, Any]):
    """Replaces a dict that stands in for a service. A write takes effect, but reads miss it."""

    def __init__(self, *, loses_answers: bool = False) -> None:
        self.writes: list[Any] = []
        self._loses_answers = loses_answers

    def __setitem__(self, key: Any, value: Any) -> None:
        self.writes.append(key)
        if self._loses_answers:
            raise TimeoutError("the service did not answer")


def most_calls(
    jms: Jms,
    worker: Worker,
    message: tuple[str, object],
    calls: list[Any],
    *,
    inside: list[Callable[..., object]],
    counted: object = ANY,
) -> int:
    """Send a message twice, crash the worker at each step, and return the most calls that one scenario added to `calls`.

    Only the entries that equal `counted` count. A message without any call must be parked or dead-lettered.
    """
    counts = []

    def check(scenario: Jms) -> None:
        set_aside = [*scenario.in_doubt, *scenario.dead_letters]
        assert calls or set_aside, "the message was lost"
        counts.append(calls.count(counted))

    jms.crash_everywhere(worker, [message, message], prepare=calls.clear, check=check, inside=inside)
    return max(counts)
