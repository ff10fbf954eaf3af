"""The example tests in docs/howto/testing.md pass."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.docs import ROOT, blocks
from tests.support.environment import needs_lua
from tests.support.pytest_runner import run_pytest

PAGE = ROOT / "docs" / "howto" / "testing.md"


@pytest.mark.slow
@needs_lua
def test_example_tests_in_the_testing_howto_pass(tmp_path: Path) -> None:
    for block in blocks(PAGE):
        if block.file is not None:
            (tmp_path / block.file).write_text(block.text, encoding="utf-8")
    assert "6 passed" in run_pytest(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(("inside", "expected"), [("[fulfil]", "AssertionError: a crash before line"), ("[]", "1 passed")])
def test_bug_in_the_exercise_is_found_only_with_inside(tmp_path: Path, inside: str, expected: str) -> None:
    (text,) = [block.text for block in blocks(PAGE) if block.file == "test_billing.py"]
    text = text.replace('if "shipped" in', 'if "booked" in').replace("[fulfil]", inside)
    (tmp_path / "test_billing.py").write_text(text, encoding="utf-8")
    assert expected in run_pytest(tmp_path)
