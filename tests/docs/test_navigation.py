"""The documentation's titles, links, diagrams and lists are complete and up to date."""

from __future__ import annotations

import re
import runpy

from jmsclient import TriggerSettings
from tests.support.docs import ROOT, documents

DOCS = ROOT / "docs"
SEARCHED_FOR = (
    "dead letter, requeue, retries, backoff, prefetch, read ahead, test, health, metrics, pydantic, exactly once, transaction, "
    "artemis, activemq, rabbitmq, qpid, ibm mq, service bus, solace, celery, faststream, stomp.py, proton, "
    "asyncio, fastapi, alembic, containers, docker, console"
)


def test_common_search_terms_appear_in_page_titles() -> None:
    pages = [*DOCS.glob("howto/**/*.md"), *DOCS.glob("migrating/*.md")]
    titles = " ".join(page.read_text(encoding="utf-8").partition("\n")[0] for page in pages).lower()
    assert [word for word in SEARCHED_FOR.split(", ") if word not in titles] == []


def test_link_targets_exist() -> None:
    """Sphinx does not check the links in README.md and CONTRIBUTING.md."""
    broken = [
        (page.name, target)
        for page in documents()
        for target in re.findall(r"\]\(([\w./-]+\.\w+)[#)]", page.read_text(encoding="utf-8"))
        if not (page.parent / target).exists()
    ]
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
    listed = re.findall(r"^\| `(\w+)` \|", (DOCS / "reference" / "triggers.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert sorted(listed) == sorted(TriggerSettings.__annotations__)


def test_every_example_is_listed() -> None:
    listed = re.findall(r"\| `(\w+)` \|", (DOCS / "examples" / "index.md").read_text(encoding="utf-8"))
    assert set(listed) == {path.parent.name for path in ROOT.glob("examples/*/*.py")}
