"""Tests that a store or history keeps all confirmed data after a kill during creation, migration or a checkpoint."""

import signal
from pathlib import Path

import pytest

from jmsclient.history import open_history
from tests.scenarios.formats.contents import BODIES, HISTORY, check_history, drain, query
from tests.support.fork_server import run_python

PROGRAM = str(Path(__file__).with_name("kill_program.py"))


def check_store_after_kill(migrated, confirmed):
    old = list(zip(BODIES, [2, 1, 1], strict=True)) if migrated else []
    messages = [(message.body, message.delivery_count) for message in drain()]
    assert messages == [*old, ("x" * 60_000, 1)] or (messages == old and not confirmed)


def check_history_after_kill(migrated, confirmed):
    with open_history(HISTORY, namespace="killed") as history:
        envelopes = [parked.envelope for parked in history.in_doubt()]
    assert envelopes == [b"x" * 20_000] or not (envelopes or confirmed)
    if migrated:
        with open_history(HISTORY) as history:
            check_history(history)


def is_truncated(file):
    data = file.read_bytes()
    return int.from_bytes(data[28:32]) * int.from_bytes(data[16:18]) > len(data)


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("unit", ["statement", "page"])
@pytest.mark.parametrize("migrated", [False, True], ids=["created", "migrated"])
@pytest.mark.parametrize(
    ("kind", "archive", "check"),
    [("store", "hand-over-1", check_store_after_kill), ("history", "history-1", check_history_after_kill)],
    ids=["store", "history"],
)
def test_confirmed_data_survives_kill_at_every_step(unpack, kind, archive, check, migrated, unit):
    file, kills_in_checkpoint = Path(f"{kind}.db"), 0
    for step in range(200):
        unpack(*([archive] if migrated else []))
        result = run_python(PROGRAM, kind, unit, str(step))
        assert result.returncode in (0, -signal.SIGKILL, -signal.SIGXFSZ), result.stderr
        confirmed = bool(result.stdout)
        kills_in_checkpoint += confirmed and is_truncated(file)
        check(migrated, confirmed)
        assert query(file, "PRAGMA integrity_check") == [("ok",)]
        if result.returncode == 0:
            break
    assert 5 < step < 199
    if unit == "page" and not migrated:
        assert kills_in_checkpoint
