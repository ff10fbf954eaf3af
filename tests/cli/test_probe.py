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
    done = jmsclient("probe", f"{artemis_url}?provider=generic", "--output", "ours.json")
    assert done.returncode == 0, done.stderr
    first, head, *rows = done.stdout.splitlines()
    assert first.startswith("apache-activemq-artemis ")
    assert head.split() == ["measured", "assumed", "seen"]
    (selectors,) = [row.split() for row in rows if row.startswith("supports selectors ")]
    assert selectors[2:4] == ["yes", "no"]
    assert "differs: supports selectors: yes, but jmsclient assumes no" in rows
    assert "the empty queue queue:///jmsclient.probe." in done.stderr
    assert "?capabilities=ours.json" in done.stderr
    document = json.loads((jmsclient.folder / "ours.json").read_text(encoding="utf-8"))
    assert document["capabilities"]["selectors"] is True
    assert "s3cret" not in done.stdout + done.stderr + json.dumps(document)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["embedded:?store=shop.db"], "nothing to measure"),
        (["amqp://"], "amqp://host:port"),
        (["amqp://127.0.0.1:1?capabilities=none.json"], "none.json"),
        ([], "URL"),
    ],
)
def test_bad_input_exits_with_2_and_writes_nothing(jmsclient: CommandLine, arguments: list[str], said: str) -> None:
    done = jmsclient("probe", *arguments)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith("jmsclient: ")
    assert said in done.stderr
    assert jmsclient.files() == []
