"""The documentation's titles, links, diagrams and lists are complete and up to date."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

from jmsclient import TriggerSettings
from tests.support.docs import ROOT, documents

DOCS = ROOT / "docs"
PAGES = [page for page in documents() if page.is_relative_to(DOCS) and not page.is_relative_to(DOCS / "contributing")]
SEARCHED_FOR = (
    "dead letter, requeue, retries, backoff, prefetch, read ahead, test, health, metrics, pydantic, exactly once, transaction, "
    "artemis, activemq, rabbitmq, qpid, ibm mq, service bus, solace, celery, faststream, stomp.py, proton, "
    "asyncio, fastapi, alembic, containers, docker, console"
)


def headings(page: Path) -> list[str]:
    prose = re.sub(r"^```.*?^```", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)
    return re.findall(r"^#+ (.+)", prose.lower(), re.MULTILINE)


def test_common_search_terms_appear_in_headings() -> None:
    text = " ".join(heading for page in PAGES for heading in headings(page))
    assert [word for word in SEARCHED_FOR.split(", ") if word not in text] == []


def test_index_links_every_page() -> None:
    table = (DOCS / "index.md").read_text(encoding="utf-8").partition("\n|")[2]
    linked = [DOCS / target for target in re.findall(r"\]\((.+?)\)", table)]
    assert sorted(linked) == sorted({*PAGES, DOCS / "contributing" / "index.md"} - {DOCS / "index.md"})


def test_contributors_indexes_link_their_pages_in_plain_markdown() -> None:
    for index in (DOCS / "contributing").rglob("index.md"):
        linked = {index.parent / target for target in re.findall(r"\]\((.+?)\)", index.read_text(encoding="utf-8"))}
        assert {*index.parent.glob("*.md"), *index.parent.glob("*/index.md")} - linked == {index}


def test_pages_include_no_files() -> None:
    """An include shows nothing in plain Markdown."""
    assert [page.name for page in PAGES if re.search(r"\{(literal)?include\}", page.read_text(encoding="utf-8"))] == []


def test_link_targets_exist() -> None:
    """Sphinx does not check the links in the READMEs, the changelog and the other files outside docs/."""
    broken = [
        (page.name, target)
        for page in documents()
        for target in re.findall(r"\]\(([\w./-]+\.\w+)[#)]", page.read_text(encoding="utf-8"))
        if not (page.parent / target).exists()
    ]
    assert broken == []


def test_linked_headings_exist() -> None:
    """A link may also name a label such as `(ra-19)=`, which Sphinx finds on any page."""
    labels = {label for page in documents() for label in re.findall(r"^\((.+)\)=$", page.read_text(encoding="utf-8"), re.MULTILINE)}
    broken = []
    for page in documents():
        for target, anchor in re.findall(r"\]\(([\w./-]+\.md|)#([^)]+)\)", page.read_text(encoding="utf-8")):
            file = page.parent / target if target else page
            if file.exists() and anchor not in labels | {re.sub(r"[^\w -]", "", text).replace(" ", "-") for text in headings(file)}:
                broken.append((page.name, f"{target}#{anchor}"))
    assert broken == []


def test_paths_in_decision_records_exist() -> None:
    text = "".join(page.read_text(encoding="utf-8") for page in DOCS.glob("contributing/decisions/*.md"))
    paths = re.findall(r"`(\w+/[\w/.]+)`", text)
    assert paths
    assert [path for path in paths if not (ROOT / path).exists() and not (ROOT / "jmsclient" / path).exists()] == []


def test_rendered_diagrams_match_their_sources() -> None:
    """If this test fails, run `python docs/diagrams/render.py`."""
    script = runpy.run_path(str(DOCS / "diagrams" / "render.py"))
    assert script["SOURCES"]
    for source in script["SOURCES"]:
        assert script["fingerprint"](source) in source.with_suffix(".svg").read_text(encoding="utf-8"), source.name


def test_reference_lists_every_trigger_setting() -> None:
    section = (DOCS / "reference" / "api.md").read_text(encoding="utf-8").partition("[`jmsclient.TriggerSettings`]")[2]
    listed = re.findall(r"^- `(\w+)`: \w", section.partition("\n[")[0], re.MULTILINE)
    assert sorted(listed) == sorted(TriggerSettings.__annotations__)


def test_every_example_is_listed() -> None:
    listed = re.findall(r"examples/(\w+)/README\.md", (DOCS / "examples" / "index.md").read_text(encoding="utf-8"))
    assert set(listed) == {path.parent.name for path in ROOT.glob("examples/*/*.py")}
