"""Calls the HTTP endpoints of a worker process."""

from __future__ import annotations

import re
import time
import urllib.error
import urllib.request

from tests.support.cli import RunningCommand

TOKEN = "0123456789abcdef-ada"
TOKENS = {"JMSCLIENT_HTTP_TOKENS": f"ada:{TOKEN}"}


def address(running: RunningCommand) -> str:
    running.wait_for("answers at http://")
    return re.findall(r"answers at (http://\S+)", running.text())[0]


def get(url: str, **headers: str) -> tuple[int, str]:
    request = urllib.request.Request(url, headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refused:
        with refused:
            return refused.code, refused.read().decode()


def wait_for_status(url: str, status: int, word: str) -> None:
    deadline = time.monotonic() + 60
    while (response := get(url))[0] != status or not response[1].startswith((f"{word}\n", f"{word}: ")):
        assert time.monotonic() < deadline, f"expected {word!r}, found {response}"
        time.sleep(0.02)
