"""`jmsclient probe` prints a table of measurements, lists the differences from the assumed values, and writes a file."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.support.cli import CommandLine


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(300)
def test_probe_measures_a_broker_without_a_profile(jmsclient: CommandLine, artemis_url: str) -> None:
    result = jmsclient("probe", f"{artemis_url}?provider=generic", "--output", "ours.json")
    assert result.returncode == 0, result.stderr
    first, head, *rows = result.stdout.splitlines()
    assert first.startswith("apache-activemq-artemis ")
    assert head.split() == ["measured", "assumed", "seen"]
    (selectors,) = [row.split() for row in rows if row.startswith("supports selectors ")]
    assert selectors[2:4] == ["yes", "no"]
    assert "differs: supports selectors: yes, but jmsclient assumes no" in rows
    assert "the empty queue queue:///jmsclient.probe." in result.stderr
    assert "?capabilities=ours.json" in result.stderr
    document = json.loads((jmsclient.folder / "ours.json").read_text(encoding="utf-8"))
    assert document["capabilities"]["selectors"] is True
    assert "s3cret" not in result.stdout + result.stderr + json.dumps(document)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["embedded:?store=shop.db"], "nothing to measure"),
        (["amqp://"], "amqp://host:port"),
        (["amqp://127.0.0.1:1?capabilities=none.json"], "none.json"),
        ([], "URL"),
    ],
)
def test_bad_input_exits_with_2_and_writes_nothing(jmsclient: CommandLine, arguments: list[str], expected: str) -> None:
    result = jmsclient("probe", *arguments)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.startswith("jmsclient: ")
    assert expected in result.stderr
    assert jmsclient.files() == []
