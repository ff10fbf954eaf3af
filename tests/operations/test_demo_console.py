"""Tests `jmsclient demo --console` in a real browser, and takes the documentation's screenshots (OP-9, OP-10).

To update the screenshots, run `JMSCLIENT_TEST_SCREENSHOTS=docs/images pytest tests/operations/test_demo_console.py`.
"""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import pytest

from jmsclient import connect
from jmsclient.cli.demo import departure_id, example_folder, read_departures
from jmsclient.history import open_history
from tests.support.browser import Visit, click_link, wait_for_text, wait_for_updates
from tests.support.cli import (
    CommandLine,
    jmsclient,  # noqa: F401
)
from tests.support.shop import TOKEN, ConsoleClient

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]
IMAGES = Path(__file__).parents[2] / "docs" / "images"


def make_departure_in_doubt(folder: Path, namespace: str) -> None:
    """Make one departure In Doubt. The demo's kills do so in most runs, but the test needs it in every run."""
    row = next(departure for departure in read_departures(example_folder() / "departures.csv") if departure["origin"] == "LGA") | {
        "flight": "0"
    }
    with open_history(f"sqlite:{folder}/history.db", namespace=namespace) as history:
        history.claim("departures", departure_id(row), source="uuid", lease=0.0)
    with connect(f"embedded:?store={folder}/shop.db&attach=yes") as connection:
        connection.create_session().create_producer("departures").send(row, properties={"uuid": departure_id(row)})


@pytest.mark.rule("OP-10")
def test_demo_console_survives_worker_kills_and_renders_every_view(
    jmsclient: CommandLine,  # noqa: F811
    visit: Visit,
    request: pytest.FixtureRequest,
) -> None:
    folder = Path(os.environ.get("JMSCLIENT_TEST_SCREENSHOTS") or jmsclient.folder)
    demo = jmsclient.start("demo", "--console", "--seed=7", "--keep=demo", JMSCLIENT_HTTP_TOKENS=f"ada:{TOKEN}")
    request.addfinalizer(
        lambda: (demo.signal(signal.SIGINT), demo.wait_for_exit())
    )  # Killing the demo would leave its worker running.
    demo.wait_for("the console is at")
    console = ConsoleClient(re.findall(r"the console is at (\S+)", demo.text())[0])
    page = visit(console.address, reduced_motion="reduce")

    def screenshot(name: str, text: str) -> None:
        wait_for_text(page.get_by_role("main"), text)
        page.mouse.move(0, 0)
        page.screenshot(path=folder / f"console-{name}.png")

    page.get_by_text(re.compile("[23] workers died")).wait_for(timeout=300_000)
    wait_for_text(page.get_by_role("main"), "Prefetched")  # the next worker has started
    wait_for_updates(page, 4)
    page.reload()  # drops the resolved problem "No worker is running", which the page would keep showing
    screenshot("now", "Prefetched")
    demo.wait_for("the console stays", timeout=330)
    assert "the books balance" in demo.text()
    console.reasons(12)
    if not console.get("in-doubt")["total"]:
        make_departure_in_doubt(jmsclient.folder / "demo", console.get("now")["name"])
    console.wait_for_problem("In Doubt")
    console.wait_for_problem("12 dead letters")  # the count in the navigation lags behind the list
    page.reload()
    click_link(page, "In Doubt")
    screenshot("in-doubt", "Timeline")
    click_link(page, "Dead letters")
    screenshot("dead-letters", "2013-01-01")
    page.get_by_role("searchbox").fill("UA1545-2013-01-01-EWR")
    page.keyboard.press("Enter")
    wait_for_text(page.get_by_role("main"), "Timeline")
    screenshot("message", "Completed")
    page.set_viewport_size({"width": 390, "height": 800})
    page.emulate_media(color_scheme="dark")
    page.goto(console.address)
    screenshot("telephone", "Decide")
    assert {path.name for path in folder.glob("console-*.png")} == {path.name for path in IMAGES.glob("console-*.png")}
    demo.signal(signal.SIGINT)
    assert demo.wait_for_exit() == 0
    assert TOKEN not in demo.text()
