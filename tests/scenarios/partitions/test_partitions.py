"""Runs the cases of this folder, each file on a network of its own."""

import shutil
from pathlib import Path

import pytest

from tests.support.brokers.launching import NotAvailable
from tests.support.brokers.rabbitmq42 import RabbitMQ42
from tests.support.environment import unavailable
from tests.support.hosts import run_isolated
from tests.support.servers.mariadb import mariadb_program
from tests.support.servers.postgresql import postgresql_programs

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(900)]


def assert_cases_pass(name, tmp_path):
    result = run_isolated(str(Path(__file__).with_name(name)), tmp_path / "cases", timeout=600)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.rule("TR-39", "TR-49")
def test_partition_from_the_history_costs_no_message(tmp_path):
    if not (shutil.which("redis-server") and postgresql_programs() and mariadb_program()):
        unavailable("Redis, PostgreSQL or MariaDB is not installed")
    assert_cases_pass("history_cases.py", tmp_path)


@pytest.mark.rule("TR-30")
def test_stream_subscription_moves_to_a_worker_that_reaches_the_broker(tmp_path):
    try:
        RabbitMQ42(tmp_path / "broker").prepare()  # the cases cannot download it
    except NotAvailable as reason:
        unavailable(str(reason))
    assert_cases_pass("stream_cases.py", tmp_path)
