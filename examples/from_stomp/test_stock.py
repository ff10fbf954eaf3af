"""Run with `pytest examples/from_stomp`. No broker is needed."""

from pathlib import Path

import pytest
from stock import worker

from jmsclient.testing import Jms


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Find jmsclient.toml, wherever pytest was started."""
    monkeypatch.chdir(Path(__file__).parent)


@pytest.mark.parametrize(
    ("body", "region", "reorders", "dead_letters"),
    [
        ('{"article": "tea", "left": 3}', "EU", ["tea"], 0),
        (b'{"article": "tea", "left": 3}', "EU", ["tea"], 0),  # a STOMP frame with a content-length arrives as bytes
        ('{"article": "tea", "left": 30}', "EU", [], 0),
        ('{"article": "tea", "left": 3}', "US", [], 0),
        ("not JSON", "EU", [], 1),
    ],
)
def test_low_stock_in_europe_is_reordered(jms: Jms, body: str | bytes, region: str, reorders: list[str], dead_letters: int) -> None:
    jms.run(worker)
    jms.send("stock", body, properties={"region": region})
    assert [message.body for message in jms.sent("reorders")] == reorders
    assert len(jms.dead_letters) == dead_letters
