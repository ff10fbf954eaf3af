"""Tests `make simulate AGAINST=COMMIT`."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.scenarios.simulation import against


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        (["a\n", "b\n"], None),
        (["a\n", "c\n"], "the traces differ in line 2:\n  a\n- b\n+ c\n"),
        (["a\n"], "the traces differ in line 2:\n  a\n- b\n+ (the trace ends)\n"),
    ],
)
def test_first_difference_is_shown_with_the_lines_before_it(after, expected):
    assert against.first_difference(["a\n", "b\n"], after) == expected


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(300)
def test_changed_behaviour_is_found_and_a_broken_side_is_an_error(tmp_path, monkeypatch, capsys):
    for name in ("jmsclient", "backends", "tests/scenarios/simulation", "tests/support"):
        shutil.copytree(against.ROOT / name, tmp_path / name)
    for command in ("init", "add .", "-c user.name=test -c user.email=test@example.com commit --no-gpg-sign -m start"):
        subprocess.run(["git", *command.split()], cwd=tmp_path, capture_output=True, check=True)
    monkeypatch.setattr(against, "ROOT", tmp_path)

    def run(commit):
        monkeypatch.setattr("sys.argv", ["against", commit, "--schedules", "30"])
        return against.main()

    assert run("HEAD") == 0
    with pytest.raises(SystemExit, match="2"):
        run("no-such-commit")
    assert "git finds no commit" in capsys.readouterr().err

    module = tmp_path / "jmsclient/trigger/decision.py"
    module.write_text(module.read_text() + "\nclassify = lambda *_, **__: Duplicate()\n")
    assert run("HEAD") == 1
    assert (tmp_path / "build/traces/before").read_text() != (tmp_path / "build/traces/after").read_text()

    module.write_text("raise ImportError('broken')")
    with pytest.raises(SystemExit, match="2"):
        run("HEAD")
    assert "did not finish" in capsys.readouterr().err
