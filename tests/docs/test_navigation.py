"""Readers find what they look for: by a word in a title, by a link, in the list of examples."""

from __future__ import annotations

import re
import runpy

from jmsclient import TriggerSettings
from tests.support.docs import ROOT, documents

DOCS = ROOT / "docs"
SEARCHED_FOR = (
    "dead letter, requeue, retries, backoff, prefetch, read ahead, test, health, metrics, pydantic, exactly once, transaction, "
    "artemis, activemq, rabbitmq, qpid, ibm mq, service bus, solace, celery, faststream, stomp.py, proton, "
    "asyncio, fastapi, containers, docker, console"
)


def test_what_people_search_for_is_in_a_title() -> None:
    pages = [*DOCS.glob("howto/*.md"), *DOCS.glob("migrating/*.md")]
    titles = " ".join(page.read_text(encoding="utf-8").partition("\n")[0] for page in pages).lower()
    assert [word for word in SEARCHED_FOR.split(", ") if word not in titles] == []


def test_links_lead_to_files() -> None:
    """Sphinx checks its own pages only, and not README or CONTRIBUTING."""
    broken = [
        (page.name, target)
        for page in documents()
        for target in re.findall(r"\]\(([\w./-]+\.\w+)[#)]", page.read_text(encoding="utf-8"))
        if not (page.parent / target).exists()
    ]
    assert broken == []


def test_decision_records_point_at_code_that_exists() -> None:
    text = "".join(page.read_text(encoding="utf-8") for page in DOCS.glob("decisions/*.md"))
    paths = re.findall(r"`(\w+/[\w/.]+)`", text)
    assert paths
    assert [path for path in paths if not (ROOT / path).exists() and not (ROOT / "jmsclient" / path).exists()] == []


def test_diagrams_were_rendered_from_their_present_source() -> None:
    """Where it fails: `python docs/diagrams/render.py`."""
    script = runpy.run_path(str(DOCS / "diagrams" / "render.py"))
    assert script["SOURCES"]
    for source in script["SOURCES"]:
        assert script["fingerprint"](source) in source.with_suffix(".svg").read_text(encoding="utf-8"), source.name


def test_the_reference_has_every_setting_of_a_trigger() -> None:
    listed = re.findall(r"^\| `(\w+)` \|", (DOCS / "reference" / "triggers.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert sorted(listed) == sorted(TriggerSettings.__annotations__)


def test_every_example_is_listed() -> None:
    listed = re.findall(r"\| `(\w+)` \|", (DOCS / "examples" / "index.md").read_text(encoding="utf-8"))
    assert set(listed) == {path.parent.name for path in ROOT.glob("examples/*/*.py")}
