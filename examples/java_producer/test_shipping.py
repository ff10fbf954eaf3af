"""Run with `pytest examples/java_producer`. The tests imitate the Java messages, so they need neither Java nor a broker."""

from pathlib import Path

import pytest
from shipping import worker

from jmsclient import Int, Message, MessageKind
from jmsclient.testing import Jms

TEXT_MESSAGE = Message('{"id": 1, "city": "Oslo"}')
MAP_MESSAGE = Message({"id": Int(1), "city": "Oslo"}, kind=MessageKind.MAP)


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Find jmsclient.toml, wherever pytest was started."""
    monkeypatch.chdir(Path(__file__).parent)


@pytest.mark.parametrize("parcel", [TEXT_MESSAGE, MAP_MESSAGE])
def test_parcel_label_is_sent_as_map_message(jms: Jms, parcel: Message) -> None:
    jms.run(worker)
    jms.send("parcels", parcel)
    label = jms.receive("labels")
    assert (label.kind, label.body) == (MessageKind.MAP, {"parcel": 1, "text": "To Oslo"})
