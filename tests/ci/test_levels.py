"""Only repetitions are left to `.ci/run --full`."""

import pytest

from tests.support.docs import ROOT
from tests.support.levels import LONG_RUNS, ON_EVERY_VARIANT, is_repetition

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
