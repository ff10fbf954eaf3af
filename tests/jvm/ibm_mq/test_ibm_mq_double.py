"""Runs each `*_cases.py` of this folder against the IBM MQ double, in its own process: the test process must not start Java."""

from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers import ibm_mq_double

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.parametrize("cases", sorted(Path(__file__).parent.glob("*_cases.py")), ids=lambda path: path.stem)
def test_cases_pass_on_ibm_mq_double(cases, tmp_path):
    variables = {"CLASSPATH": ibm_mq_double.classpath(), "PYTHONPATH": str(Path(__file__).parents[3])}
    plugins = ("--noconftest", "-p", "no:cacheprovider", "-p", "tests.jvm.ibm_mq.fixtures")
    with Deployment(ibm_mq_double.URL, tmp_path, **variables) as deployment:
        assert "skipped" not in deployment.python("-m", "pytest", "-q", "--tb=short", *plugins, cases)
