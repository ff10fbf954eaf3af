"""Tests that read-only commands do not migrate a file, so that an older worker can still open it."""

from pathlib import Path

import pytest

from jmsclient import connect
from jmsclient.cli.main import main
from jmsclient.history import open_history
from jmsclient.system.migration import without_migration
from tests.scenarios.formats.contents import HISTORY, STORE, query
from tests.support.fork_server import run_python


def history_schema():
    return query("history.db", "PRAGMA user_version"), query("history.db", "SELECT sql FROM sqlite_master")


@pytest.mark.parametrize("version", [1, 3])
@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("browse orders", "plain"),
        ("destinations list", "orders"),
        ("destinations stats", "orders"),
        ("destinations stuck", "no"),
        ("dead-letters list --queue orders", "order-1"),
        ("dead-letters show order-1 --queue orders", "grüße"),
        ("trace order-1", "visible"),
    ],
)
@pytest.mark.slow_except(4)
def test_read_only_command_leaves_store_unchanged(unpack, capsys, version, command, output):
    unpack(f"store-{version}")
    before = Path("store.db").read_bytes()
    assert main([*command.split(), "--url", STORE]) == 0
    assert output in "".join(capsys.readouterr())
    assert {file.name: file.read_bytes() for file in Path().iterdir()} == {"store.db": before}


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("history stats", "completed"),
        ("history list --state parked", "crashed"),
        ("history show completed --trigger orders", "completed"),
        ("in-doubt list", "crashed"),
        ("in-doubt show parked", "grüße"),
        ("trace parked", "crashed"),
    ],
)
def test_read_only_command_keeps_history_schema(unpack, capsys, version, command, output):
    unpack(f"history-{version}")
    before = history_schema()
    assert main([*command.split(), "--history", HISTORY]) == 0
    assert output in capsys.readouterr().out
    assert history_schema() == before


@pytest.mark.slow
def test_config_command_keeps_application_history_schema(unpack):
    unpack("history-1")
    before = history_schema()
    Path("shop.py").write_text(
        "from jmsclient import Worker\nfrom jmsclient.history import open_history\n"
        f"worker = Worker('embedded:', history=open_history({HISTORY!r}))\n"
        f"@worker.trigger('orders', history={HISTORY!r})\ndef book(order: str): ..."
    )
    result = run_python("-m", "jmsclient", "config", "shop:worker")
    assert result.returncode == 0, result.stderr
    assert history_schema() == before


def test_store_snapshot_creates_no_attach_socket(unpack):
    unpack("store-3")
    with without_migration("store"), connect(STORE):
        assert not Path("store.db.sock").exists()


def test_history_reader_sees_migration_by_worker(unpack):
    unpack("history-1")
    with without_migration("history"):
        reader = open_history(HISTORY)
    with reader:
        assert reader.notices.read("subject") == reader.decided() == []
        with open_history(HISTORY) as writer:
            writer.notices.post("subject", "name", "text", 600)
            writer.decide("orders", "parked", "new", "operator")
        assert [entry.text for entry in reader.notices.read("subject")] == ["text"]
        assert [entry.id for entry in reader.decided()] == ["parked"]
