"""A CI run prints its slowest test files and the time of each stage."""

import runpy
from pathlib import Path

print_timings = runpy.run_path(str(Path(__file__).parents[2] / ".ci/timings.py"))["main"]


def test_times_are_added_by_file_and_by_stage(tmp_path, capsys):
    times = [("tests.test_a", 50), ("tests.test_b", 40), ("tests.test_b.TestStore", 30.2)]
    cases = "".join(f'<testcase classname="{name}" time="{seconds}"/>' for name, seconds in times)
    (tmp_path / "quick.xml").write_text(f"<testsuites><testsuite>{cases}</testsuite></testsuites>")
    (tmp_path / "stages.tsv").write_text("0\tsetup\n5\tmake test\n130\ttimings\n")
    print_timings(tmp_path)
    assert [line.strip() for line in capsys.readouterr().out.splitlines()] == [
        "The slowest files of quick.xml:",
        "1:10  tests/test_b.py",
        "0:50  tests/test_a.py",
        "The stages:",
        "0:05  setup",
        "2:05  make test",
        f"2:10  in total; the reports are in {tmp_path}",
    ]
