"""Finds the documentation's pages and code blocks."""

from __future__ import annotations

import importlib.util
import re
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).resolve().parents[2]
CHAPTERS = sorted((ROOT / "docs" / "guide").glob("[0-9]*.md"))
_FENCE = re.compile(r"^```(?P<info>[^\n`]*)\n(?P<text>.*?)^```\s*$", re.MULTILINE | re.DOTALL)
_LISTING_MARKER = re.compile(r"<!-- *(?:listing|excerpt): *\S+ *-->\n+\Z")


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
    matches = [*sorted(ROOT.glob("*.md")), ROOT / "tests/acceptance/README.md"]
    matches += sorted([*(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.md")])
    return [path for path in matches if not {"_build", ".pytest_cache"} & set(path.parts)]


def blocks(document: Path) -> list[Block]:
    """Return the page's own code blocks. Listings and excerpts are left out, because their examples have their own tests."""
    text = document.read_text(encoding="utf-8")
    matches = []
    for match in _FENCE.finditer(text):
        if _LISTING_MARKER.search(text, 0, match.start()):
            continue
        language, *arguments = match["info"].split() or [""]
        line = text.count("\n", 0, match.start()) + 1
        matches.append(Block(document, line, language, tuple(arguments), match["text"]))
    return matches


def block_of(document: str, file: str) -> str:
    """Return the text of the document's code block that has the given file name."""
    (matches,) = [block.text for block in blocks(ROOT / document) if block.file == file]
    return matches


def patched(text: str, diff: str) -> str:
    """Apply a `diff` block, whose hunks are separated by `@@`. Each hunk must match exactly one place in the text."""
    for hunk in diff.split("@@\n"):
        lines = hunk.splitlines(keepends=True)
        old, new = ("".join(line[1:] for line in lines if not line.startswith(sign)) for sign in "+-")
        assert text.count(old) == 1, f"this hunk does not match exactly once:\n{hunk}"
        text = text.replace(old, new)
    return text


def guide_files(chapter: int = len(CHAPTERS)) -> dict[str, str]:
    """Return the name and the text of each file that a reader of the guide has at the end of a chapter."""
    files: dict[str, str] = {}
    for page in CHAPTERS[:chapter]:
        for block in blocks(page):
            if block.file is not None:
                files[block.file] = patched(files[block.file], block.text) if block.language == "diff" else block.text
    return files


def write_guide_files(folder: Path, chapter: int = len(CHAPTERS)) -> None:
    for name, text in guide_files(chapter).items():
        (folder / name).write_text(text, encoding="utf-8")


def load_program(file: Path) -> ModuleType:
    """Run a file as a new module, whose names a test can then replace."""
    spec = importlib.util.spec_from_file_location(file.stem, file)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def load_block(document: str, file: str, folder: Path) -> ModuleType:
    """Save the document's code block that has the given file name in the folder, and run it as a new module."""
    (folder / file).write_text(block_of(document, file), encoding="utf-8")
    return load_program(folder / file)


def generator(name: str) -> ModuleType:
    """Load one of the scripts in `docs/` that generate parts of pages."""
    return load_program(ROOT / "docs" / f"{name}.py")
