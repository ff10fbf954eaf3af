"""Listings and excerpts on the pages equal the files that they show."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.docs import ROOT, blocks, generator

LISTINGS = generator("listings")
SOURCE = "class App:\n    def run(self):\n        return 1\n\n    name = 'app'\n"


def page(kind: str, text: str, path: str = "app.py") -> str:
    return f"Before.\n\n<!-- {kind}: {path} -->\n```python\n{text}```\n\nAfter.\n\n```text\n1\n```\n"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "app.py").write_text(SOURCE, encoding="utf-8")
    return tmp_path


def test_listings_and_excerpts_are_current() -> None:
    stale = {}
    for path in LISTINGS.pages():
        text = path.read_text(encoding="utf-8")
        current, problems = LISTINGS.refresh(text)
        if problems or current != text:
            stale[str(path.relative_to(ROOT))] = problems or ["run: python docs/listings.py"]
    assert stale == {}


@pytest.mark.parametrize("text", ["", "old = 1\n", SOURCE])
def test_listing_is_replaced_by_its_file(root: Path, text: str) -> None:
    assert LISTINGS.refresh(page("listing", text), root) == (page("listing", SOURCE), [])


@pytest.mark.parametrize("text", ["    def run(self):\n        return 1\n", "def run(self):\n    return 1\n\nname = 'app'\n"])
def test_excerpt_of_consecutive_lines_is_accepted(root: Path, text: str) -> None:
    assert LISTINGS.refresh(page("excerpt", text), root) == (page("excerpt", text), [])


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (page("excerpt", "class App:\n    name = 'app'\n"), "no longer matches"),
        (page("excerpt", "return\n"), "no longer matches"),
        (page("excerpt", ""), "no longer matches"),
        (page("listing", "", "gone.py"), "does not exist"),
        ("<!-- listing: app.py -->\nText.\n", "no fenced block"),
    ],
)
def test_block_that_cannot_be_refreshed_is_reported(root: Path, text: str, problem: str) -> None:
    unchanged, (reported,) = LISTINGS.refresh(text, root)
    assert unchanged == text
    assert problem in reported


@pytest.mark.parametrize("kind", ["listing", "excerpt"])
def test_listing_is_not_run_as_page_code(root: Path, kind: str) -> None:
    (root / "page.md").write_text(page(kind, SOURCE), encoding="utf-8")
    assert [block.language for block in blocks(root / "page.md")] == ["text"]
