"""Fixtures for the worker tests."""

import os
import sys
from pathlib import Path
from uuid import uuid4

import pytest


@pytest.fixture
def configure(tmp_path, monkeypatch):
    """Start without settings in an empty folder, and return a function that writes the settings file and sets variables."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in [name for name in os.environ if name.startswith("JMSCLIENT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("JMSCLIENT_URL", f"embedded:{uuid4().hex}")

    def write(text="", **variables):
        Path("jmsclient.toml").write_text(text)
        for name, value in variables.items():
            monkeypatch.setenv(f"JMSCLIENT_{name}", value)

    return write
