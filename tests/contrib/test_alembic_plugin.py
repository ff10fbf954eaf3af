"""Alembic finds the plugin in the metadata of an installed jmsclient, and no state of jmsclient breaks Alembic."""

import os
import shutil
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from jmsclient.history import SqlHistory
from jmsclient.outbox import Outbox

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(300)]
ROOT = Path(__file__).parents[2]
AUTOGENERATE = """
import sys

import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

with sa.create_engine("sqlite:///shop.db", poolclass=sa.NullPool).connect() as connection:
    print([change[1].name for change in compare_metadata(MigrationContext.configure(connection), sa.MetaData())])
assert "jmsclient" not in sys.modules
"""


def install(folder, requirement):
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps", "--no-compile"]
    subprocess.run([*pip, "--target", folder, requirement], check=True)
    return folder


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """Return a folder with the installed wheel, whose package fails at its import."""
    folder = install(tmp_path_factory.mktemp("installed"), ROOT)
    shutil.rmtree(folder / "jmsclient")
    (folder / "jmsclient.py").write_text("raise ImportError('a dependency is missing')")
    return folder


@pytest.mark.parametrize("release", [None, "1.18.0"])  # that release iterates over an entry point
def test_autogenerate_leaves_our_tables_alone_without_an_import(installed, tmp_path, release):
    folders = [installed] if release is None else [installed, install(tmp_path / "alembic-release", f"alembic=={release}")]
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        history.claim("orders", "17")
        Outbox(history).create_tables()
    database = sqlite3.connect(tmp_path / "shop.db")
    database.execute("CREATE TABLE obsolete (id INTEGER)")
    database.close()
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, folders))}
    command = [sys.executable, "-W", "error", "-c", AUTOGENERATE]
    result = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.stdout, result.stderr) == ("['obsolete']\n", "")
