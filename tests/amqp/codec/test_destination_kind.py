"""A message states its destination's kind, unless its sender's address format omits that."""

import pytest

from jmsclient import Message
from jmsclient.message.wire import WireDetails
from jmsclient_amqp.codec.encoding import encode
from jmsclient_amqp.products.addresses import AddressFormat


@pytest.mark.parametrize("states_kind", [False, True])
@pytest.mark.parametrize("origin", ["new", "copied", "forwarded"])
def test_kind_is_stated_only_on_request(origin, states_kind):
    content = Message("tea").content
    content.message_id, content.destination = "ID:1", "queue:///replies"
    if origin != "new":
        content.wire = WireDetails(original=encode(content, "replies", AddressFormat()), forwarded=origin == "forwarded")
    assert (b"x-opt-jms-dest" in encode(content, "replies", AddressFormat(states_kind=states_kind))) is states_kind
