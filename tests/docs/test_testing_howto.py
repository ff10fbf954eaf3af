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
    assert "5 passed" in run_pytest(tmp_path)
