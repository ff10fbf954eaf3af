"""Drives the console in Chromium."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

Visit = Callable[..., Any]


def wait_for_text(within: Any, text: str | re.Pattern[str]) -> None:
    within.get_by_text(text).filter(visible=True).first.wait_for()


def click_link(page: Any, name: str) -> None:
    page.get_by_role("link", name=re.compile(f"^{re.escape(name)}")).first.click()


def wait_for_updates(page: Any, count: int) -> None:
    """Wait until the page has received `count` updates from the worker."""
    for _ in range(count):
        page.locator("#live span", has_not_text=page.locator("#live span").inner_text()).wait_for()
