"""Keeps the listings on the pages equal to the files that they show: `python docs/listings.py [PAGE...]`.

A fenced block directly after `<!-- listing: examples/app.py -->` shows that whole file, and this script rewrites it. A block after
`<!-- excerpt: examples/app.py -->` shows consecutive lines of the file, with or without their common indentation. The script
reports an excerpt that no longer matches, because only the author knows which lines to show.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from textwrap import dedent

ROOT = Path(__file__).resolve().parents[1]
_MARKER = re.compile(
    r"^<!-- *(?P<kind>listing|excerpt): *(?P<path>\S+) *-->(?:\n+(?P<fence>`{3,})[^\n`]*\n(?P<text>.*?)^(?P=fence)$)?",
    re.MULTILINE | re.DOTALL,
)


def pages() -> list[Path]:
    found = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")), *sorted((ROOT / "examples").rglob("README.md"))]
    return [path for path in found if "_build" not in path.parts]


def is_excerpt(text: str, source: str) -> bool:
    lines, count = source.splitlines(keepends=True), text.count("\n")
    return bool(text.strip()) and any(dedent("".join(lines[start : start + count])) == dedent(text) for start in range(len(lines)))


def refresh(page: str, root: Path = ROOT) -> tuple[str, list[str]]:
    """Return the page's text with current listings, and the problems that an author must fix."""
    problems = []

    def current(marker: re.Match[str]) -> str:
        file = root / marker["path"]
        if marker["fence"] is None:
            problems.append(f"no fenced block follows the marker for {marker['path']}")
        elif not file.is_file():
            problems.append(f"{marker['path']} does not exist")
        elif marker["kind"] == "listing":
            source = file.read_text(encoding="utf-8").rstrip("\n")
            return f"{page[marker.start() : marker.start('text')]}{source}\n{marker['fence']}"
        elif not is_excerpt(marker["text"], file.read_text(encoding="utf-8")):
            problems.append(f"an excerpt no longer matches consecutive lines of {marker['path']}")
        return marker[0]

    return _MARKER.sub(current, page), problems


def main(paths: list[Path]) -> int:
    failed = False
    for path in paths:
        before = path.read_text(encoding="utf-8")
        after, problems = refresh(before)
        if after != before:
            path.write_text(after, encoding="utf-8")
        for problem in problems:
            failed = True
            sys.stderr.write(f"{path}: {problem}\n")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main([Path(name) for name in sys.argv[1:]] or pages()))
