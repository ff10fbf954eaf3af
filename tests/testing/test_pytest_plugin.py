"""Tests the pytest plugin from a user's project: the `jms` fixture, the `--jms-url` option and the lazy import."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.pytest_runner import run_pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.slow
def test_plugin_provides_the_jms_fixture(tmp_path: Path) -> None:
    text = """
def test_it(jms):
    jms.send("orders", "a")
    assert jms.receive("orders").text == "a"
"""
    (tmp_path / "test_one.py").write_text(text, encoding="utf-8")
    assert "1 passed" in run_pytest(tmp_path)


@pytest.mark.slow
def test_library_is_not_imported_unless_the_fixture_is_used(tmp_path: Path) -> None:
    text = "import sys\ndef test_it():\n    assert not [name for name in sys.modules if name.split('.')[0] == 'jmsclient']\n"
    (tmp_path / "test_one.py").write_text(text, encoding="utf-8")
    assert "1 passed" in run_pytest(tmp_path)


@pytest.mark.slow
def test_jms_url_option_selects_the_broker(tmp_path: Path) -> None:
    (tmp_path / "test_one.py").write_text("def test_it(jms):\n    pass\n", encoding="utf-8")
    printed = run_pytest(tmp_path, "--jms-url", "kafka://host")
    assert "1 error" in printed
    assert "unknown scheme 'kafka'" in printed


@pytest.mark.slow
def test_departures_example_tests_pass() -> None:
    assert "3 passed" in run_pytest(ROOT / "examples" / "departures")
