"""A child process with `python_path` imports the checkout, and not another copy of the library."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.import_path import ROOT, python_path

PACKAGES = {"jmsclient": ROOT, "jmsclient_jvm": ROOT / "backends"}
FIND = "import importlib.util, sys; print(*(importlib.util.find_spec(name).origin for name in sys.argv[1:]), sep='\\n')"


def test_child_finds_the_library_and_its_backends_in_the_checkout(tmp_path, monkeypatch):
    for name in PACKAGES:
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    environment = os.environ | {"PYTHONPATH": python_path()}
    output = subprocess.check_output([sys.executable, "-P", "-c", FIND, *PACKAGES], env=environment, text=True)
    assert [Path(origin).parents[1] for origin in output.splitlines()] == list(PACKAGES.values())
