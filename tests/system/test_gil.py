"""Importing jmsclient warns if, and only if, the GIL is disabled."""

import os
import subprocess
import sys
import sysconfig

import pytest

from jmsclient.system.gil import warn_if_gil_disabled

FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))


def stderr_of(program: str, **environment: str) -> str:
    command = [sys.executable, "-W", "default", "-c", program]
    return subprocess.run(command, env=os.environ | environment, capture_output=True, text=True, timeout=100, check=True).stderr


@pytest.mark.slow
def test_import_warns_once_and_names_the_remedy() -> None:
    if FREE_THREADED:
        stderr = stderr_of("import jmsclient, jmsclient.aio", PYTHON_GIL="0")
    else:
        stderr = stderr_of("import sys; sys._is_gil_enabled = lambda: False; import jmsclient, jmsclient.aio")
    assert stderr.startswith("<string>:1: RuntimeWarning: jmsclient needs the GIL")
    assert "PYTHON_GIL=1" in stderr
    assert stderr.count("RuntimeWarning") == 1


@pytest.mark.slow
def test_enabling_the_gil_silences_the_warning() -> None:
    assert stderr_of("import jmsclient", PYTHON_GIL="1") == ""


@pytest.mark.filterwarnings("error")
def test_python_that_cannot_disable_the_gil_gives_no_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(sys, "_is_gil_enabled", raising=False)
    warn_if_gil_disabled()
