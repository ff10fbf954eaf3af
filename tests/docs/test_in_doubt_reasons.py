"""docs/howto/parked-messages.md explains exactly the In Doubt reasons that the code uses."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
REASON_PATTERN = re.compile(
    r"""(?:InDoubt|AskResolver)\("(\w+)"                # a verdict, or a resolver call that may end in parking
      | \b(?:store)?_?in_doubt\(item,\s"(\w+)"           # set by a policy
      | \bpark\(item,\s"(\w+)"
      | report_failure\("(resolver_\w+)"
    """,
    re.VERBOSE,
)
RESOLVER_ONLY = {"count_unknown"}
"""Reasons for calling a resolver that never park a message. Without a resolver, such a message is New."""
COUNTED_ONLY = {"parked"}
"""The reason for a further copy of a message that is already parked."""


@pytest.mark.rule("TR-34")
def test_every_in_doubt_reason_is_documented() -> None:
    reasons: set[str] = set()
    for file in (ROOT / "jmsclient" / "trigger").rglob("*.py"):
        for groups in REASON_PATTERN.findall(file.read_text(encoding="utf-8")):
            reasons.update(name for name in groups if name)
    reasons -= RESOLVER_ONLY | COUNTED_ONLY
    assert {"abandoned", "failed", "join_taken", "history_unavailable", "resolver_timed_out"} <= reasons
    text = (ROOT / "docs" / "howto" / "parked-messages.md").read_text(encoding="utf-8")
    table = text.split("| reason | means |")[1].split("\n## ")[0]
    explained = {
        name for line in table.splitlines() if line.startswith("| `") for name in re.findall(r"`(\w+)`", line.split("|")[1])
    }
    assert explained == reasons
