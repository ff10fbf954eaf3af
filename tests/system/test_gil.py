"""Importing jmsclient fails if, and only if, the GIL is disabled."""

import os
import subprocess
import sys
import sysconfig

import pytest

from jmsclient.system.gil import require_gil

FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))


def stderr_of(program: str, **environment: str) -> str:
    command = [sys.executable, "-W", "default", "-c", program]
    return subprocess.run(command, env=os.environ | environment, capture_output=True, text=True, timeout=100, check=False).stderr


@pytest.mark.slow
def test_import_fails_and_names_the_remedy() -> None:
    if FREE_THREADED:
        stderr = stderr_of("import jmsclient, jmsclient.aio", PYTHON_GIL="0")
    else:
        stderr = stderr_of("import sys; sys._is_gil_enabled = lambda: False; import jmsclient, jmsclient.aio")
    assert "ImportError: jmsclient needs the GIL" in stderr
    assert "PYTHON_GIL=1" in stderr


@pytest.mark.slow
def test_enabling_the_gil_allows_the_import() -> None:
    assert stderr_of("import jmsclient", PYTHON_GIL="1") == ""


def test_python_that_cannot_disable_the_gil_is_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(sys, "_is_gil_enabled", raising=False)
    assert require_gil() is None
