"""Smoke tests of the benchmark program and its output format. They do not check the measured values."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

pytestmark = pytest.mark.slow

BENCH = Path(__file__).with_name("bench.py")


def run(folder: Path, *arguments: str, timeout: float = 110) -> tuple[str, list[dict[str, Any]]]:
    command = [sys.executable, "-W", "error", str(BENCH), "--quick", *arguments]
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=timeout, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    lines = (folder / "bench.jsonl").read_text(encoding="utf-8").splitlines()
    return result.stdout + result.stderr, [json.loads(line) for line in lines]


@pytest.mark.timeout(600)  # runs about sixty benchmarks, many of which start a server
def test_bench_prints_table_and_writes_one_line_per_ratio(tmp_path: Path) -> None:
    output, lines = run(tmp_path, "--without", "frameworks", "--without", "Artemis", timeout=580)  # these start brokers
    assert len(lines) >= 15
    for line in lines:
        assert line["ratio"] >= 0  # rounding can give 0
        assert line["target"] is None or line["target"] > 0
        assert line["better"] in ("higher", "lower")
        assert len(line["pairs"]) == 1
        assert line["name"].split()[0] in output


def test_bench_runs_only_selected_ratios(tmp_path: Path) -> None:
    _, lines = run(tmp_path, "--only", "selector", "--only", "read ahead", "--without", "JVM", "--without", "Redis")
    assert [line["name"].split(":")[0] for line in lines] == ["embedded", "selector"]


def test_bench_resumes_after_the_saved_rows(tmp_path):
    output, saved = run(tmp_path, "--only", "to a lambda")
    assert f"{saved[0]['high']:.2f})  {saved[0]['name']}" in output
    with (tmp_path / "bench.jsonl").open("a", encoding="utf-8") as file:
        file.write('{"name": "cut sh')
    _, lines = run(tmp_path, "--resume", "--only", "to a lambda", "--only", "embedded: send one,")
    assert (lines[0], lines[-1]["name"].split(":")[0]) == (saved[0], "embedded")
    with pytest.raises(AssertionError, match="repeat that run's options"):
        run(tmp_path, "--resume", "--against", "HEAD")


@pytest.mark.real
@pytest.mark.timeout(300)  # the first run fetches the Java clients
def test_bench_starts_artemis_and_java_client(tmp_path: Path) -> None:
    output, lines = run(tmp_path, "--only", "kept, to qpid-jms", "--without", "1024", "--without", "10240", timeout=280)
    if "left out" in output and os.environ.get("JMSCLIENT_REQUIRE_REAL") != "1":
        pytest.skip(output)
    assert [line["name"] for line in lines] == ["Artemis 100 B, kept, to qpid-jms", "Artemis 100 B, kept, to qpid-jms, CPU"]
    assert all(line["ratio"] > 0 for line in lines)


def test_bench_skips_java_ratios_without_java(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    output, lines = run(tmp_path, "--only", "Artemis 100 B, taken")
    assert "left out: Artemis 100 B, taken, to kept: Artemis cannot be started here: java is not installed" in " ".join(
        output.split()
    )
    assert lines == []


@pytest.fixture
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of the library, which git takes for this tree's repository."""
    for folder in ("jmsclient", "backends"):
        shutil.copytree(BENCH.parents[2] / folder, tmp_path / "work" / folder, ignore=shutil.ignore_patterns("__pycache__"))
    monkeypatch.setenv("GIT_DIR", str(tmp_path / "git"))
    monkeypatch.setenv("GIT_WORK_TREE", str(tmp_path / "work"))
    subprocess.run(["git", "init", "--quiet"], check=True)
    return tmp_path / "work"


def test_against_measures_the_commit_and_reports_lines_that_it_cannot_run(repository: Path) -> None:
    with (repository / "jmsclient/selector/__init__.py").open("a", encoding="utf-8") as module:
        module.write("\ndef compile_selector(text):\n    return lambda content, count: sum(range(100_000))\n")
    (repository / "jmsclient/testing/__init__.py").write_text("", encoding="utf-8")
    subprocess.run(["git", "add", "."], cwd=repository, check=True)
    author = ["-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *author, "commit", "--quiet", "--no-verify", "--message=Break the library"], cwd=repository, check=True)

    output, (line,) = run(repository, "--against", "HEAD", "--only", "to a lambda", "--only", "crash_everywhere")

    assert (line["name"].split(":")[0], line["against"]) == ("selector", "HEAD")
    assert line["high"] < 0.1  # the commit takes about a thousand times the CPU time
    assert "thousand crashes: HEAD cannot run it: ImportError: cannot import name 'Jms'" in " ".join(output.split())


def test_against_refuses_unknown_commit(tmp_path: Path) -> None:
    command = [sys.executable, str(BENCH), "--against", "no-such-commit"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 2
    assert "--against: git finds no commit 'no-such-commit'" in result.stderr
