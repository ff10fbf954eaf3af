"""Fixtures for the console's tests: a worker with a console, and a real browser."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from tests.support.environment import unavailable
from tests.support.shop import TOKEN, Shop


@pytest.fixture
def open_shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Shop]]:
    """Yield a factory of `Shop` objects. Their consoles do not cache data, and have long timeouts for a busy machine."""
    monkeypatch.setattr("jmsclient.operations.console.polled_query.MIN_TTL", 0.0)
    monkeypatch.setattr("jmsclient.operations.console.polled_query.TTL_PER_CPU_SECOND", 0)
    monkeypatch.setattr("jmsclient.operations.console.polled_query.RESPONSE_TIMEOUT", 60.0)
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.SCAN_TIMEOUT", 30.0)
    monkeypatch.setattr("jmsclient.worker.watcher_thread.STOP_TIMEOUT", 30.0)
    with ExitStack() as stack:
        yield partial(Shop, stack, tmp_path)


@pytest.fixture
def shop(open_shop: Callable[..., Shop]) -> Shop:
    return open_shop()


@pytest.fixture
def every_run_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.worker.status.LONG_RUN_THRESHOLD", 0.0)


@pytest.fixture(scope="module")  # not session scope, because Playwright keeps an event loop running on this thread
def browser() -> Iterator[Any]:
    chromium = shutil.which("chromium")
    if chromium is None or find_spec("playwright") is None:
        unavailable("chromium is not on the PATH, or the package playwright is not installed")
    from playwright.sync_api import sync_playwright

    flags = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=chromium, args=flags) as launched:
        yield launched


@pytest.fixture
def visit(browser: Any) -> Iterator[Callable[..., Any]]:
    """Yield a function that opens a console page.

    Fail the test on a script error, an alert or a Content-Security-Policy violation.
    """
    errors: list[object] = []
    with ExitStack() as stack:

        def open_page(address: str, *, signed_in: bool = True, **settings: Any) -> Any:
            context = stack.enter_context(browser.new_context(**{"viewport": {"width": 1280, "height": 800}, **settings}))
            context.set_default_timeout(60_000)
            page = context.new_page()
            page.on("pageerror", lambda error: errors.append(error.stack))
            page.on("dialog", lambda dialog: (errors.append(dialog.message), dialog.dismiss()))
            page.on("console", lambda entry: "Content Security Policy" in entry.text and errors.append(entry.text))
            page.goto(address + f"#token={TOKEN}" * signed_in)
            if signed_in:
                page.get_by_role("heading", name="Destinations").wait_for()
            return page

        yield open_page
    assert errors == []
