"""Tests `jmsclient history show|stats|purge|forget|trust|check` and their text and JSON output."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import pytest

from jmsclient import Delivery, HistoryUnavailableError, TriggerOptions, Worker, WorkerOptions
from jmsclient.cli.main import main
from jmsclient.history import Claim, DocumentHistory, State, open_history
from jmsclient.history.forget import forget
from jmsclient.history.ids import stored_id
from jmsclient.testing import TestBroker
from tests.support.cli import json_lines
from tests.support.servers.redis import retry_until


@pytest.fixture
def history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.delenv("JMSCLIENT_HISTORY", raising=False)
    url = f"sqlite:{tmp_path / 'history.db'}"
    with open_history(url, namespace="shop") as store:
        store.claim("orders", "17", source="uuid", token="a")
        store.complete("orders", "17", source="uuid", token="a")
        store.park("orders", "18", token="b", envelope=b"x", reason="abandoned")
        store.claim("orders", "\x1b[2J", token="c", history_ttl=0.01)
    return url


def test_show_prints_the_entry_of_an_id(history: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["history", "show", "17", "--trigger", "orders", "--history", history, "--namespace", "shop"]) == 0
    fields = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert (fields["state"], fields["outcome"], fields["id_source"], fields["attempts"]) == ("completed", "done", "uuid", "1")
    assert (
        main(["history", "show", "18", "--trigger", "orders", "--history", history, "--namespace", "shop", "--format", "json"]) == 0
    )
    (entry,) = json_lines(capsys.readouterr().out)
    assert (entry["state"], entry["reason"], entry["id_source"]) == ("parked", "abandoned", "JMSMessageID")


def test_show_reports_unknown_id_as_no_record_and_fails(history: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["history", "show", "19\x1b", "--trigger", "orders", "--history", history, "--namespace", "shop"]) == 1
    fields = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert (fields["key"], fields["state"]) == ("19\\x1b", "no record")
    assert "may have been handled" in fields["note"]


def test_short_trigger_name_works_on_a_store_that_cannot_list_its_triggers(history, capsys, monkeypatch):
    with open_history(history, namespace="shop") as store:
        monkeypatch.setattr(type(store), "namespaces", DocumentHistory.namespaces)
        store.claim("queue:///bills", "1", token="a")
        store.complete("queue:///bills", "1", token="a")
        for trigger in ("queue:///bills", "queue:///orders"):
            store.park(trigger, "parked-2", token="b", envelope=b"x", reason="abandoned")

    def output(command):
        main([*command.split(), "--history", history, "--namespace", "shop"])
        return "".join(capsys.readouterr())

    assert "completed" in output("history show 1 --trigger bills")
    assert "cannot list its triggers" in output("history show 3 --trigger bills")
    assert "parked-2" in output("in-doubt list --trigger bills")
    assert "parked-2" not in output("in-doubt list --trigger orders")  # a trigger has exactly this name


def test_stats_count_by_state_and_purge_reports_removed_entries(history: str, capsys: pytest.CaptureFixture[str]) -> None:
    time.sleep(0.05)
    common = ["--history", history, "--namespace", "shop"]
    assert main(["history", "stats", "--format", "json", *common]) == 0
    fields = json.loads(capsys.readouterr().out)
    assert all(fields.pop(name) > 0 for name in ("bytes", "bytes_per_id", "ids_per_second", "projected_bytes"))
    assert fields == {"completed": 1, "in_doubt": 1}
    assert main(["history", "purge", *common]) == 0
    assert capsys.readouterr().out == "removed 1\n"
    assert main(["history", "stats", *common]) == 0
    lines = [(line[:15].strip(), line[16:]) for line in capsys.readouterr().out.splitlines()]
    assert lines[:2] == [("completed", "1"), ("in_doubt", "1")]
    assert [name for name, _ in lines[2:]] == ["size", "bytes per id", "projected size"]
    assert main(["history", "stats", "--history", history, "--namespace", "other"]) == 0
    assert capsys.readouterr().out == "namespace other is empty\n"


@pytest.mark.rule("TR-68")
def test_forgotten_message_runs_again_when_resent(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """After `forget` removes a completed entry, the next delivery is New."""
    url = f"sqlite:{tmp_path / 'history.db'}"
    ran: list[str] = []
    journal = tmp_path / "journal.jsonl"
    worker = Worker(f"embedded:?store={tmp_path / 'shop.db'}", history=url, options=WorkerOptions(journal=journal))

    @worker.trigger("queue:///orders", options=TriggerOptions(body_check=True))
    def book(body: str, delivery: Delivery) -> None:
        ran.append(f"{body} {delivery.attempt}")

    common = ["history", "forget", "17", "--trigger", "queue:///orders", "--history", url]
    with TestBroker(worker) as broker:
        for _ in range(2):
            broker.send("orders", "tea", properties={"uuid": "17"})
        retry_until(lambda: worker.triggers["queue:///orders"].counters["duplicate"] == 1)
        assert main([*common, "--by", "ada"]) == 0
        assert "send it again" in capsys.readouterr().out
        broker.send("orders", "two teas", properties={"uuid": "17"})  # a corrected body
        retry_until(lambda: worker.triggers["queue:///orders"].counters["completed"] == 2)
    assert ran == ["tea 1", "two teas 1"]
    assert main(["history", "check", str(journal)]) == 0  # the check accepts the intended second run
    capsys.readouterr()
    assert main(["history", "show", *common[2:]]) == 0
    fields = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert (fields["state"], fields["decided_by"]) == ("completed", "ada")


def _complete_as_joined(store: DocumentHistory) -> None:
    store.claim("orders", "1", token="a")
    store.complete("orders", "1", token="a", outcome="joined")


def _complete_with_two_sources(store: DocumentHistory) -> None:
    for source in ("uuid", "JMSMessageID"):
        store.claim("orders", "1", token="a", source=source)
        store.complete("orders", "1", token="a", source=source)


def _complete_and_forget(store: DocumentHistory) -> None:
    store.claim("orders", "1", token="a")
    store.complete("orders", "1", token="a")
    forget(store, "orders", "1", "ada")


def _park_and_decide(store: DocumentHistory) -> None:
    store.park("orders", "1", token="a", envelope=b"", reason="failed")
    store.decide("orders", "1", "duplicate", "ada")


def _release_to(to: State) -> Callable[[DocumentHistory], None]:
    def make(store: DocumentHistory) -> None:
        store.claim("orders", "1", token="a")
        store.release("orders", "1", token="a", to=to)

    return make


@pytest.mark.rule("TR-68")
@pytest.mark.parametrize(
    ("prepare", "expected"),
    [
        (lambda store: None, "it already counts as New"),
        (lambda store: store.claim("orders", "1"), "its handler is running"),
        (lambda store: store.claim("orders", "1", lease=0.0), "its worker died while handling it"),
        (
            lambda store: store.park("orders", "1", token="a", envelope=b"", reason="failed"),
            "jmsclient in-doubt decide --new 1 --trigger orders",
        ),
        (lambda store: store.park("orders", "1", token="a", envelope=b"", reason="behind"), "and then runs by itself"),
        (_park_and_decide, "until a worker applies its decision"),
        (_complete_as_joined, "it belongs to a join set"),
        (_release_to(State.RETRYING), "a retry is already scheduled"),
        (_complete_and_forget, "it was already forgotten"),
        (_release_to(State.FAILED), "about to be dead-lettered"),
        (_complete_with_two_sources, "2 id sources"),
    ],
    ids=["unknown", "running", "abandoned", "parked", "behind", "decided", "joined", "retrying", "forgotten", "failed", "twice"],
)
def test_forget_refuses_entries_that_are_not_completed(
    prepare: Callable[[DocumentHistory], object], expected: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    url = f"sqlite:{tmp_path / 'history.db'}"
    with open_history(url) as store:
        prepare(store)
        before = store.statistics()
        assert main(["history", "forget", "1", "--trigger", "orders", "--history", url]) != 0
        assert expected in capsys.readouterr().err
        assert store.statistics() == before


@pytest.mark.rule("TR-53")
def test_trust_command_allows_claims_on_a_replaced_history(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "history.db"
    redelivery = Claim(trigger="orders", id="1", token="a", delivery_count=2)
    with open_history(f"sqlite:{file}") as store:
        file.unlink()
        with open_history(f"sqlite:{file}"):
            for _ in range(2):  # the first call detects that the file was replaced
                with suppress(HistoryUnavailableError):
                    reply = store.exchange([redelivery])[0]
            assert (reply.done, reply.cautious) == (False, True)
            assert main(["history", "trust", f"sqlite:{file}"]) == 0
            assert "is now trusted" in capsys.readouterr().out
            assert store.exchange([redelivery])[0].done
    assert main(["history", "trust", f"sqlite:{file}"]) == 0
    assert "was already trusted" in capsys.readouterr().out


def test_trust_command_does_not_ask_for_a_namespace_if_it_covers_all(history: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["history", "trust", history]) == 0
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["stats"], "give --history"),
        (["purge", "--history", "memory:"], "exists only in the worker's own process"),
        (["stats", "--history", "sqlite:not-there.db"], "there is no file"),
        (["stats", "--history", "redis://:s3cret@host:port/0"], "the URL is invalid"),
        (["show", "17", "--history", "sqlite:not-there.db"], "Missing option '--trigger'"),
        (["check"], "Missing argument 'JOURNAL...'"),
    ],
)
def test_bad_input_prints_one_line_and_exits_with_2(
    arguments: list[str], expected: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("JMSCLIENT_HISTORY", raising=False)
    assert main(["history", *arguments]) == 2
    error = capsys.readouterr().err
    assert error.count("\n") == 1
    assert expected in error
    assert "s3cret" not in error
    assert list(tmp_path.iterdir()) == []


def test_unreachable_history_server_exits_with_1(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["history", "stats", "--history", "redis://127.0.0.1:1/0"]) == 1
    assert "HistoryUnavailableError" in capsys.readouterr().err


def test_check_refuses_a_file_that_is_not_a_journal(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """Reporting the wrong file as clean would hide the problems in the intended journal."""
    journal, other, empty = tmp_path / "journal.jsonl", tmp_path / "history.db", tmp_path / "empty.jsonl"
    journal.write_text('{"run": "a", "time": 1.0, "event": "journal_closed"}\n{"run": "a", "ti')
    other.write_bytes(b"SQLite format 3\x00\xff\n{}\n")
    empty.touch()
    assert main(["history", "check", str(journal), str(other)]) == 2
    assert "history.db' is not a journal" in capsys.readouterr().err
    assert main(["history", "check", str(journal), str(empty)]) == 0
    assert "1 lines cannot be read" in capsys.readouterr().out


def test_show_accepts_a_long_id_or_its_stored_form(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    long, url = "x" * 5000, f"sqlite:{tmp_path / 'history.db'}"
    with open_history(url) as history:
        history.claim("orders", long, source="uuid")
    for form in (long, stored_id(long)):
        assert main(["history", "show", form, "--trigger", "orders", "--history", url]) == 0
        assert "running" in capsys.readouterr().out


def test_show_as_json_prints_absolute_times(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    url = f"sqlite:{tmp_path / 'history.db'}"
    with open_history(url) as history:
        history.claim("orders", "17", source="uuid")
    assert main(["history", "show", "17", "--trigger", "orders", "--history", url, "--format", "json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    started, updated, lease_end = (datetime.fromisoformat(shown[name]) for name in ("started_at", "updated_at", "lease_until"))
    assert started == updated
    assert (updated.timestamp(), (lease_end - updated).total_seconds()) == (
        pytest.approx(time.time(), abs=30),
        pytest.approx(30, abs=1),
    )
