"""Classic's newest client also misreads the names of properties and the keys of maps. The acceptance suite uses an older one."""

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.shipped import ShippedClassic

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(300)]
ROUND_TRIP = r"""
values = {"\N{GRINNING FACE}": 1, "\N{WINKING FACE}": 0.5, "\U00020bb7": "\U00020bb7\0", "\ufffd": "\N{GRINNING FACE}" * 9000}
body = {**values, "a\0b": True}
connection.send("reviews", body, kind=jmsclient.MessageKind.MAP, properties=values)
message = session.create_consumer("reviews").receive(30)
assert message.body == body, ascii(message.body)[:300]
assert {name: message.properties.get(name) for name in values} == values, ascii(list(message.properties))
connection.close()
"""


@pytest.fixture
def broker(tmp_path_factory):
    yield from started(ShippedClassic, tmp_path_factory)


def test_names_and_values_keep_every_character(broker, tmp_path):
    Deployment(f"{broker.java_url}&set.useCompression=true", tmp_path).script(ROUND_TRIP)
