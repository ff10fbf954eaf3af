"""Fixtures for the trigger tests: a scripted backend, captured events, a manual clock and fake histories."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import DocumentHistory, Reply
from jmsclient.history.commands import Command, Renew
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as scripted:
        yield scripted
        assert scripted.violations == []


@pytest.fixture
def fixed_read_ahead(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let read ahead fill its buffer, however slow the handler is."""
    (file := tmp_path / "jmsclient.toml").write_text('[destinations."*"]\nread_ahead_messages = 1000')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))


@pytest.fixture
def call_when() -> Callable[[Callable[[], Any], Callable[[], Any]], None]:
    """Return a function that runs `call` on another thread as soon as `condition` is true."""

    def call_when(condition: Callable[[], Any], call: Callable[[], Any]) -> None:
        threading.Thread(target=lambda: (wait_until(condition), call()), daemon=True).start()

    return call_when


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def with_manual_clock(clock: ManualClock) -> Callable[[Worker], Worker]:
    """Return a function that makes a worker use the manual clock. The worker must not have started yet."""

    def with_manual_clock(worker: Worker) -> Worker:
        config_of(worker).clock = clock
        return worker

    return with_manual_clock


class RenewalCountingHistory(MemoryHistory):
    """An in-memory history whose leases expire on the manual clock. It counts lease renewals."""

    def __init__(self, clock: ManualClock) -> None:
        super().__init__(clock=clock)
        self._manual_clock = clock
        self._renewals = 0

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        replies = super().exchange(commands)
        self._renewals += sum(isinstance(command, Renew) for command in commands)
        return replies

    def advance_past_lease(self, lease: float) -> None:
        """Advance the clock by more than twice `lease`, in four steps, and wait for a renewal after each step.

        The worker renews a lease after a third of its duration, measured from the reply to the claim. That reply may arrive
        slightly after the claim, so each step is longer than a third.
        """
        for _ in range(4):
            before = self._renewals
            for _ in range(3):
                self._manual_clock.advance(lease * 0.2)
            wait_until(lambda: self._renewals > before)  # noqa: B023  # the lambda is called within this iteration


@pytest.fixture
def lease_history(clock: ManualClock) -> RenewalCountingHistory:
    return RenewalCountingHistory(clock)


class SwitchableHistory(DocumentHistory):
    """A history that raises `HistoryUnavailableError` for commands of the type `failing_command`."""

    def __init__(self, inner: DocumentHistory) -> None:
        self.inner = inner
        self.failing_command: type[Command] | None = None

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if self.failing_command is not None and any(isinstance(command, self.failing_command) for command in commands):
            raise HistoryUnavailableError("switched off")
        return self.inner.exchange(commands)

    def lookup_many(self, trigger: str, ids: Any) -> Any:
        if self.failing_command is not None:
            raise HistoryUnavailableError("switched off")
        return self.inner.lookup_many(trigger, ids)

    def in_doubt(self, trigger: str | None = None) -> Any:
        return self.inner.in_doubt(trigger)

    def decided(self, trigger: str | None = None, *, limit: int = 100) -> Any:
        if self.failing_command is not None:
            raise HistoryUnavailableError("switched off")
        return self.inner.decided(trigger, limit=limit)

    def purge_expired(self) -> int:
        return self.inner.purge_expired()

    def statistics(self) -> dict[str, int]:
        return self.inner.statistics()

    def close(self) -> None:
        self.inner.close()


@pytest.fixture
def switchable() -> type[SwitchableHistory]:
    return SwitchableHistory
