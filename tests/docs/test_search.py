"""The search of the built documentation finds the right page first."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.launching import need
from tests.support.docs import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]  # a build from scratch takes a minute

FIRST_PAGES = {
    "alembic": "howto/fastapi",
    "autoscaling": "howto/production",
    "cron": "howto/schedules",
    "dead letter": "howto/dead-letters",
    "delay": "howto/schedules",
    "fanout": "howto/topics",
    "periodic": "howto/schedules",
    "rabbitmq": "howto/rabbitmq",
    "schedule": "howto/schedules",
}


@pytest.fixture
def site(tmp_path: Path) -> Path:
    """Build the documentation, starting from the result of `make docs` if there is one."""
    pytest.importorskip("sphinx")
    site, last_build = tmp_path / "html", ROOT / "docs" / "_build" / "html"
    if last_build.exists():
        shutil.copytree(last_build, site)
    subprocess.run([sys.executable, "-m", "sphinx", "--quiet", ROOT / "docs", site], check=True)
    return site


def test_search_finds_the_right_page_first(site: Path) -> None:
    command = [need("node"), Path(__file__).with_name("search.js"), site, *FIRST_PAGES]
    assert json.loads(subprocess.check_output(command)) == FIRST_PAGES
