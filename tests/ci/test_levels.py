"""Only repetitions are left to `.ci/run --full`."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.docs import ROOT
from tests.support.levels import LONG_RUNS, ON_EVERY_VARIANT, QUICK, is_repetition, sample_indexes

KILL = "tests/amqp/test_reconnecting.py::test_consumer_resumes_after_broker_stop_or_kill"


@pytest.mark.parametrize(
    ("case", "other_case", "repeats"),
    [
        ("t.py::test[classic-1]", "t.py::test[artemis-1]", True),
        ("t.py::test[broker_j_url]", "t.py::test[artemis_url]", True),
        ("t.py::test[redis-compact-1]", "t.py::test[redis-1]", True),
        ("t.py::test[artemis-1]", "t.py::test[classic-1]", False),
        ("t.py::test[classic]", "t.py::test[quorum]", False),
        ("t.py::test[rabbitmq42]", "t.py::test[rabbitmq4]", False),
        (f"{KILL}[classic-stop]", f"{KILL}[artemis-stop]", True),
        (f"{KILL}[classic-kill]", f"{KILL}[artemis-kill]", False),
    ],
)
def test_case_is_a_repetition_only_if_its_original_exists(case, other_case, repeats):
    assert is_repetition(case, {case, other_case}) is repeats


@pytest.mark.parametrize("pattern", [*LONG_RUNS, *ON_EVERY_VARIANT])
def test_pattern_names_existing_tests(pattern):
    files, _, test = pattern.partition("::")
    name = test.partition("[")[0].partition("*")[0]
    assert any(name in path.read_text(encoding="utf-8") for path in (ROOT / "tests").glob(files) if path.is_file())


@pytest.mark.parametrize(("cases", "size"), [(0, 1), (1, 1), (2, 5), (4, 2), (24, 6), (60, 12)])
def test_sample_has_its_size_and_varies_the_last_parameter(cases, size):
    sample = sample_indexes(cases, size)
    assert sample <= set(range(cases))
    assert len(sample) == min(cases, size)
    assert len({index % 2 for index in sample}) == min(cases, size, 2)


@pytest.mark.slow
def test_cases_outside_the_sample_are_slow_but_never_full(tmp_path):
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
    assert selected("-m", "slow and not full") == {"artemis", "classic"}
    assert selected("-m", QUICK, "--all-cases") == {"embedded", "artemis", "classic"}
