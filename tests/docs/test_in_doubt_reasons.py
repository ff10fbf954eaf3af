"""docs/howto/parked-messages.md explains exactly the In Doubt reasons that the code uses."""

from __future__ import annotations

import re
from pathlib import Path
from typing import get_args

import pytest

from jmsclient.trigger.decision import InDoubtReason

ROOT = Path(__file__).parents[2]
RESOLVER_ONLY = {"count_unknown"}
"""Reasons for calling a resolver that never park a message. Without a resolver, such a message is New."""
COUNTED_ONLY = {"parked"}
"""The reason for a further copy of a message that is already parked."""


@pytest.mark.rule("TR-34")
def test_every_in_doubt_reason_is_documented() -> None:
    reasons = set(get_args(InDoubtReason)) - RESOLVER_ONLY - COUNTED_ONLY
    text = (ROOT / "docs" / "howto" / "parked-messages.md").read_text(encoding="utf-8")
    table = text.split("| reason | means |")[1].split("\n## ")[0]
    explained = {
        name for line in table.splitlines() if line.startswith("| `") for name in re.findall(r"`(\w+)`", line.split("|")[1])
    }
    assert explained == reasons
