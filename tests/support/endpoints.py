"""Calls the HTTP endpoints of a worker process."""

from __future__ import annotations

import re
import urllib.error
import urllib.request

from tests.support.cli import RunningCommand
from tests.support.waiting import wait_until

TOKEN = "0123456789abcdef-ada"
TOKENS = {"JMSCLIENT_HTTP_TOKENS": f"ada:{TOKEN}"}


def address(running: RunningCommand) -> str:
    running.wait_for("answers at http://")
    return re.findall(r"answers at (http://\S+)", running.text())[0]


def get(url: str, **headers: str) -> tuple[int, str]:
    request = urllib.request.Request(url, headers=headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refused:
        with refused:
            return refused.code, refused.read().decode()


def wait_for_status(url: str, status: int, word: str) -> None:
    def has_status() -> bool:
        actual_status, body = get(url)
        return actual_status == status and body.startswith((f"{word}\n", f"{word}: "))

    wait_until(has_status, message=lambda: f"expected {word!r}, found {get(url)}")
