"""`make acceptance` stops early only if several scenes in a row hang."""

from unittest.mock import MagicMock

import pytest

from tests.acceptance import __main__ as command
from tests.acceptance.runner import FAILED, NOT_APPLICABLE, PASSED, Result

RESULTS = {
    "passes": Result(PASSED),
    "fails": Result(FAILED),
    "hangs": Result(FAILED, timed_out=True),
    "unsuited": Result(NOT_APPLICABLE),
    "interrupted": KeyboardInterrupt,
}


@pytest.mark.parametrize(
    ("scenes", "totals", "exit_code"),
    [
        ("passes unsuited", "1 passed, 0 failed, 1 not applicable", 0),
        ("hangs hangs passes hangs hangs fails hangs passes", "2 passed, 6 failed, 0 not applicable", 1),
        ("hangs hangs unsuited hangs passes passes", "0 passed, 3 failed, 1 not applicable, 2 not run", 1),
        ("passes interrupted passes", "1 passed, 0 failed, 0 not applicable, 2 not run", 1),
    ],
)
def test_scene_that_never_ran_has_its_own_result(monkeypatch, tmp_path, capsys, scenes, totals, exit_code):
    runner = MagicMock(clean_up_errors={}, stray_queues=list, redelivery_delay=0)
    runner.__enter__.return_value = runner
    runner.run.side_effect = [RESULTS[scene] for scene in scenes.split()]
    monkeypatch.setattr(command, "Runner", lambda *_: runner)
    monkeypatch.setattr(command, "read_target", lambda: MagicMock(history_url=None))
    monkeypatch.setattr(command, "selected_scenes", lambda: [f"scene_{number}" for number in range(len(scenes.split()))])
    monkeypatch.setattr(command, "signal", MagicMock())
    monkeypatch.setattr(command, "LOG", tmp_path / "log")
    assert command.main() == exit_code
    assert capsys.readouterr().out.splitlines()[-1] == totals
