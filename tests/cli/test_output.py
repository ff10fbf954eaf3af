"""Command output escapes terminal control characters and does not interpret markup in untrusted text."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest

from jmsclient.cli.main import main, print_error
from jmsclient.cli.output import echo, format_json, print_table
from jmsclient.cli.triggers import COUNTER_COLUMNS

HOSTILE = "[red]a[/red]\x1b]0;title\x07\x9b2J\nb [link=https://example.org]c"
SHOWN = r"[red]a[/red]\x1b]0;title\x07\x9b2J\nb [link=https://example.org]c"
SOURCES = Path(__file__).parents[2] / "jmsclient" / "cli"


def test_lines_tables_and_errors_escape_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    echo(HOSTILE, "next")
    print_table(["name"], [[HOSTILE]])
    print_error(HOSTILE)
    captured = capsys.readouterr()
    assert captured.out.splitlines()[:2] == [SHOWN, "next"]
    assert captured.out.splitlines()[3].strip() == SHOWN
    assert captured.err == "jmsclient: " + SHOWN.replace(r"\n", " ") + "\n"


@pytest.mark.parametrize(
    "path", [path for path in sorted(SOURCES.glob("*.py")) if path.name not in ("main.py", "output.py")], ids=str
)
def test_commands_print_text_only_through_the_output_module(path: Path) -> None:
    assert re.findall(r"(?:click\.echo|(?<!\.)\bprint)\((?!json\.dumps)", path.read_text(encoding="utf-8")) == []


def test_large_trigger_counters_are_not_rounded(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    busy = {"name": "book", "state": "enabled", "reason": None, "counters": dict.fromkeys(COUNTER_COLUMNS, 1_234_567)}
    busy |= {"read_ahead": [], "discarded": 0}
    monkeypatch.setattr("jmsclient.worker.control.send_request", lambda *_, **__: [busy])
    assert main(["triggers", "list", "--control", "socket"]) == 0
    assert "1234567" in capsys.readouterr().out


def test_json_output_encodes_bytes_nan_and_infinity() -> None:
    assert format_json(['"NaN\\', float("nan"), float("-inf"), b"\xff"]) == r'["\"NaN\\", "NaN", "-Infinity", {"$bytes": "/w=="}]'


@pytest.mark.parametrize("encoding", ["cp1252", "ascii:strict"])
@pytest.mark.slow
def test_table_escapes_characters_that_the_output_encoding_lacks(tmp_path, encoding):
    command = [sys.executable, "-m", "jmsclient", "config", "--control", "Łukasz"]
    result = subprocess.run(
        command, cwd=tmp_path, env=os.environ | {"PYTHONIOENCODING": encoding}, capture_output=True, check=False
    )
    assert result.returncode == 0, result.stderr
    assert rb"\u0141ukasz" in result.stdout


def test_json_output_of_a_long_quoted_text_takes_little_memory():
    value = {"body": '<a b="NaN"/>' * 100_000, "rate": float("nan")}
    tracemalloc.start()
    try:
        assert format_json(value).endswith('"rate": "NaN"}')
        assert tracemalloc.get_traced_memory()[1] < 8 * len(value["body"])
    finally:
        tracemalloc.stop()
