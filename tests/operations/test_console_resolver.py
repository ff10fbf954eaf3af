"""The console's page shows what the resolver found, as text, beside the decision (TR-34, OP-9)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from jmsclient import ResolverRequest, Status
from tests.support.browser import Visit, click_link, wait_for_text
from tests.support.shop import HOSTILE, Shop

pytestmark = [pytest.mark.real, pytest.mark.timeout(400), pytest.mark.rule("TR-34")]
CAUSE = "because its handler or commit was interrupted"
FITS_WINDOW = "document.documentElement.scrollWidth <= innerWidth"


def resolve(request: ResolverRequest) -> tuple[Status, str] | Status:
    if request.id == "failing":
        raise ConnectionError("the bank is down")
    if request.id == "silent":
        return Status.IN_DOUBT
    return Status.IN_DOUBT, "payment 77 is pending" if request.id == "pending" else f"{HOSTILE}\x1b\u202e\ud800" + "x" * 9000


def test_page_shows_the_resolvers_text_and_why_it_was_asked(open_shop: Callable[..., Shop], visit: Visit, tmp_path: Path) -> None:
    shop = open_shop(resolver=resolve, journal=False)
    shop.make_in_doubt("silent", "failing", "pending", "hostile")
    page = visit(shop.address)
    click_link(page, "In Doubt")
    for id_, texts in {
        "silent": [],
        "failing": ["the resolver raised ConnectionError: the bank is down"],
        "pending": ["payment 77 is pending"],
    }.items():
        click_link(page, id_)
        page.get_by_role("heading", name=id_).wait_for()
        wait_for_text(page.locator("article"), CAUSE)
        assert page.locator("article pre:has(~ .choice)").all_inner_texts() == texts
    page.screenshot(path=tmp_path / "pending.png")

    click_link(page, "hostile")
    wait_for_text(page.locator("article"), HOSTILE + r"\x1b\u202e\ud800xxx")
    assert page.locator("article pre:has(~ .choice)").inner_text().endswith("x…")
    assert page.locator("article img, article script").count() == 0
    page.set_viewport_size({"width": 390, "height": 800})
    assert page.evaluate(FITS_WINDOW)
    page.screenshot(path=tmp_path / "hostile.png")
