"""Finds the documentation's pages and code blocks."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_FENCE = re.compile(r"^```(?P<info>[^\n`]*)\n(?P<text>.*?)^```\s*$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True, slots=True)
class Block:
    """A fenced code block. `words` holds the words that follow the language on the opening fence."""

    document: Path
    line: int
    language: str
    words: tuple[str, ...]
    text: str

    @property
    def file(self) -> str | None:
        """The file name on the opening fence, as in `python file=app.py`, or None."""
        return next((word.removeprefix("file=") for word in self.words if word.startswith("file=")), None)


def documents() -> list[Path]:
    matches = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md"))]
    return [path for path in matches if "_build" not in path.parts]


def blocks(document: Path) -> list[Block]:
    text = document.read_text(encoding="utf-8")
    matches = []
    for match in _FENCE.finditer(text):
        language, *arguments = match["info"].split() or [""]
        line = text.count("\n", 0, match.start()) + 1
        matches.append(Block(document, line, language, tuple(arguments), match["text"]))
    return matches


def block_of(document: str, file: str) -> str:
    """Return the text of the document's code block that has the given file name."""
    (matches,) = [block.text for block in blocks(ROOT / document) if block.file == file]
    return matches
