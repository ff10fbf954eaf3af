"""A lookup that Artemis does not answer never counts as a missing subscription, because an attach could then delete a backlog."""

import pytest

from jmsclient import JmsClientError, Topic
from jmsclient_amqp.primitives import NULL, described, encode_list, symbol, text
from tests.support.amqp.peer import ATTACH, attach


@pytest.mark.parametrize("condition", ["amqp:unauthorized-access", "amqp:internal-error", None])
def test_refused_lookup_fails_and_attaches_no_receiver(peer, connect, condition):
    reason = NULL if condition is None else described(0x1D, encode_list([symbol(condition), text("refused")]))
    peer.product = "apache-activemq-artemis"
    client = connect(peer.url, client_id="billing")
    earlier = len(peer.last.frames_of(ATTACH))
    peer.on[ATTACH] = lambda conversation, frame: conversation.detach(attach(conversation, frame, source=NULL), reason)
    with pytest.raises(JmsClientError, match="to look up the subscription"):
        client.receive(destination=Topic("alarms"), kind="durable", name="pager", selector="JMSPriority > 6", keep_existing=True)
    assert len(peer.last.frames_of(ATTACH)) == earlier + 1
