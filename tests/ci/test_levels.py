"""Only repetitions and costly checks are left to `.ci/run --full`."""

import fnmatch
import os
import re
import subprocess
import sys
from collections import Counter
from itertools import chain

import pytest

from tests.support.docs import ROOT
from tests.support.levels import (
    LONG_RUNS,
    ON_EVERY_VARIANT,
    PARTS,
    QUICK,
    WITH_EVERY_CASE,
    is_repetition,
    outside_long_sample,
    sample_indexes,
)

TEST_FILES = [path.relative_to(ROOT / "tests").as_posix() for path in (ROOT / "tests").rglob("test_*.py")]
CONTRACT = "tests/history/test_history_contract.py::test_it"


@pytest.mark.parametrize(
    ("case", "other_case", "repeats"),
    [
        ("t.py::test[classic-1]", "t.py::test[artemis-1]", True),
        ("t.py::test[broker_j_url]", "t.py::test[artemis_url]", True),
        ("t.py::test[redis-compact-1]", "t.py::test[redis-1]", True),
        ("t.py::test[artemis-1]", "t.py::test[classic-1]", False),
        ("t.py::test[classic]", "t.py::test[quorum]", False),
        ("t.py::test[rabbitmq42]", "t.py::test[rabbitmq4]", False),
        (f"{CONTRACT}[redis-compact]", f"{CONTRACT}[redis]", False),
    ],
)
def test_case_is_a_repetition_only_if_its_original_exists(case, other_case, repeats):
    assert is_repetition(case, {case, other_case}) is repeats


@pytest.mark.parametrize("pattern", [*LONG_RUNS, *ON_EVERY_VARIANT, *WITH_EVERY_CASE, *chain(*PARTS.values())])
def test_pattern_names_existing_tests(pattern):
    files, _, test = pattern.partition("[")[0].partition("::")
    name = test.partition("[")[0].partition("*")[0]
    assert any(name in (ROOT / "tests" / file).read_text(encoding="utf-8") for file in fnmatch.filter(TEST_FILES, files))


@pytest.mark.parametrize(("cases", "size"), [(0, 1), (1, 1), (2, 5), (4, 2), (24, 6), (60, 12)])
def test_sample_has_its_size_and_varies_the_last_parameter(cases, size):
    sample = sample_indexes(cases, size)
    assert sample <= set(range(cases))
    assert len(sample) == min(cases, size)
    assert len({index % 2 for index in sample}) == min(cases, size, 2)


def test_plain_run_keeps_two_cases_of_each_long_test_and_varies_them():
    cases = {f"tests/t.py::test_{number}[{store}]" for number in range(9) for store in ("mysql", "postgresql", "redis", "sqlite")}
    whole = {"tests/t.py::test_single", *(f"tests/conformance/t.py::test_it[{number}]" for number in range(5))}
    kept = cases - (left_out := outside_long_sample(cases | whole))
    assert left_out.isdisjoint(whole)
    assert set(Counter(case.partition("[")[0] for case in kept).values()) == {2}
    assert len({case.partition("[")[2] for case in kept}) == 4
    assert outside_long_sample(kept) == set()  # so a second run of the failed cases selects them all


@pytest.mark.slow
def test_cases_outside_the_quick_sample_are_left_to_the_full_run(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n slow_except\n full")
    (tmp_path / "test_it.py").write_text(
        "import pytest\n"
        "@pytest.mark.slow_except(1)\n"
        "@pytest.mark.parametrize('broker', ['embedded', 'artemis', 'classic'])\n"
        "def test_it(broker): ...\n"
    )

    def selected(*options):
        command = [sys.executable, "-m", "pytest", "-p", "tests.support.levels", "--collect-only", "-q", *options]
        environment = os.environ | {"PYTHONPATH": str(ROOT)}
        output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True).stdout
        return set(re.findall(r"test_it\[(\w+)]", output))

    assert selected("-m", QUICK) == {"embedded"}
    assert selected("-m", "slow and full") == {"artemis", "classic"}
    assert selected("-m", QUICK, "--all-cases") == {"embedded", "artemis", "classic"}
