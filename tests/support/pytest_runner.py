"""Runs pytest in another process."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path


def run_pytest(folder: Path, *arguments: str) -> str:
    """Run pytest in `folder` without this project's configuration or other plugins, and return its output."""
    command = [sys.executable, "-m", "pytest", "-p", "jmsclient_pytest", "-p", "no:cacheprovider", "-c", "/dev/null", *arguments]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    result = subprocess.run(
        [*command, folder], cwd=folder, env=environment, capture_output=True, text=True, check=False, timeout=100
    )
    return result.stdout + result.stderr
