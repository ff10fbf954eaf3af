"""The manual's shorter programs do not repeat an outside call that was recorded late or got no answer."""

from __future__ import annotations

from email.message import Message as Headers
from pathlib import Path
from types import ModuleType
from urllib.error import HTTPError, URLError

import pytest

from jmsclient import Message
from jmsclient.testing import Jms
from tests.support.docs import ROOT, blocks, load_block, load_program
from tests.support.late_provider import LateRecords, most_calls

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JMSCLIENT_HISTORY", "sqlite:history.db")


def program_with(page: str, phrase: str) -> ModuleType:
    (text,) = [block.text for block in blocks(ROOT / page) if phrase in block.text]
    (file := Path.cwd() / "program.py").write_text(text, encoding="utf-8")
    return load_program(file)


def test_resolver_program_books_once_although_its_lookup_misses_the_row(jms: Jms) -> None:
    app = load_block("docs/howto/resolvers.md", "with_resolver.py", Path.cwd())
    query, inserts = app.query, []

    def late_query(sql: str, *values: object) -> list:
        if sql.startswith("INSERT"):
            inserts.append(values)
            query(sql, *values)
        return []

    def check(scenario: Jms) -> None:
        assert (query("SELECT id FROM bookings"), scenario.dead_letters, scenario.in_doubt) == ([(17,)], [], [])

    app.query = late_query
    steps = jms.crash_everywhere(app.worker, [("orders", {"id": 17})], prepare=lambda: query("DELETE FROM bookings"), check=check)
    assert len(inserts) > steps, "no crash led to a second insert"


@pytest.mark.parametrize("loses_answers", [False, True], ids=["late", "answer lost"])
def test_request_is_charged_once(jms: Jms, loses_answers: bool) -> None:
    app = load_block("docs/howto/request-reply.md", "app.py", Path.cwd())
    app.ledger = ledger = LateRecords(loses_answers=loses_answers)
    request = ("payments", Message({"id": 17}, reply_to="answers"))
    assert most_calls(jms, app.worker, request, ledger.writes, inside=[app.authorise]) == 1


@pytest.mark.parametrize(
    ("error", "expected_calls"),
    [
        (URLError(ConnectionRefusedError()), 4),
        (URLError(ConnectionResetError()), 1),
        (URLError(TimeoutError()), 1),
        (HTTPError("http://provider.test", 402, "Payment Required", Headers(), None), 1),
        (HTTPError("http://provider.test", 504, "Gateway Timeout", Headers(), None), 1),
    ],
    ids=["refused", "cut", "timeout", "402", "504"],
)
def test_middleware_makes_only_a_refused_connection_retryable(
    jms: Jms, monkeypatch: pytest.MonkeyPatch, error: URLError, expected_calls: int
) -> None:
    monkeypatch.delenv("JMSCLIENT_HISTORY")  # so that an unknown outcome makes a dead letter too
    worker, calls = program_with("docs/howto/middleware.md", "class Shop").worker, []

    @worker.trigger("orders", retry=3)
    def charge(order: dict) -> None:
        calls.append(order)
        raise error

    jms.run(worker)
    jms.send("orders", {"id": 17})
    assert (len(jms.dead_letters), len(calls)) == (1, expected_calls)


def test_join_handler_accepts_an_incomplete_set(capsys: pytest.CaptureFixture[str]) -> None:
    program_with("docs/howto/joins.md", "worker.join").ship([Message({"id": 17})])
    assert "incomplete" in capsys.readouterr().out
