"""The short path that docs/index.md names stays short."""

from __future__ import annotations

import re

from tests.support.docs import ROOT


def test_index_and_its_short_path_have_at_most_6000_words() -> None:
    index = (ROOT / "docs" / "index.md").read_text(encoding="utf-8")
    pages = re.findall(r"^\d\. \[.+?\]\((.+?)\)", index, re.MULTILINE)
    assert pages
    texts = [index, *((ROOT / "docs" / page).read_text(encoding="utf-8") for page in pages)]
    assert sum(len(text.split()) for text in texts) <= 6_000
