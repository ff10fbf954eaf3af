"""Tests management requests against a scripted broker that responds late, incorrectly or not at all."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, MessageFormatError, UnsupportedFeatureError
from jmsclient.transport.administration import Administration
from jmsclient_amqp.codec.sections import APPLICATION, PROPERTIES, VALUE, scan
from jmsclient_amqp.links.rabbitmq.link_pair import LinkPair
from jmsclient_amqp.primitives import NULL, described, encode_list, encode_map, read, text
from tests.support.amqp.peer import ATTACH, DISPOSITION, TRANSFER, TRUE, Conversation, Frame, Peer, answer, attach, uint
from tests.support.waiting import TIMEOUT

REPLIES = "answers.1"


class FakeManagementNode:
    """Fakes the Artemis management calls that `statistics` uses. `results` maps an operation or attribute to its result."""

    def __init__(self, peer: Peer) -> None:
        self.held: list[Callable[[], None]] = []
        self.holds: dict[str, int] = {}
        """The number of responses to hold back, starting at the named request. They are then sent in reverse order."""
        self._holding = 0
        self.damage: Callable[[bytes], bytes] = lambda message: message
        self.results: dict[str, Any] = {
            "listQueues": json.dumps(
                {"data": [dict.fromkeys(COUNTER_FIELDS, "0") | {"name": "q", "address": "q", "paused": "false"}]}
            ),
            **dict.fromkeys(("persistentSize", "deliveringSize", "scheduledSize"), 0),
        }
        peer.on[ATTACH] = self._attach
        peer.on[TRANSFER] = self._on_request

    def _attach(self, conversation: Conversation, frame: Frame) -> None:
        """Answer an attach, and assign an address to a receiver with a dynamic source."""
        dynamic = frame[2] and frame[5].value[0] is None
        attach(conversation, frame, **({"source": described(0x28, encode_list([text(REPLIES)]))} if dynamic else {}))

    def _on_request(self, conversation: Conversation, frame: Frame) -> None:
        answer(conversation, frame)
        sections = scan(frame.payload)
        fields = read(frame.payload, sections.properties)[0]
        request = read(frame.payload, sections.application)[0]
        assert fields[4] == REPLIES
        name = request.get("_AMQ_OperationName") or request["_AMQ_Attribute"]
        self._holding = self.holds.get(name, self._holding)
        result = self.results[name]
        body = result if isinstance(result, bytes) else text(json.dumps([result]))
        message = (
            described(PROPERTIES, encode_list([text("a"), NULL, NULL, NULL, NULL, text(fields[0])]))
            + described(APPLICATION, encode_map([text("_AMQ_OperationSucceeded"), TRUE]))
            + described(VALUE, body)
        )
        link = [candidate for candidate in conversation.links.values() if candidate.is_receiver][
            -1
        ]  # the client's credit may not have arrived yet
        self.held.append(lambda: conversation.transfer(link, self.damage(message)))
        if len(self.held) > self._holding:
            held, self.held, self._holding = self.held, [], 0
            for respond in reversed(held):
                respond()


COUNTER_FIELDS = (
    "messageCount", "deliveringCount", "scheduledCount", "messagesAdded", "messagesAcked", "messagesExpired", "messagesKilled",
    "consumerCount",
)  # fmt: skip


@pytest.fixture
def manager(peer: Peer) -> FakeManagementNode:
    return FakeManagementNode(peer)


@pytest.fixture
def admin(peer: Peer, manager: FakeManagementNode) -> Iterator[Administration]:
    with jmsclient.connect(f"{peer.url}?reconnect=no") as connection:
        yield connection.administration


def test_out_of_order_responses_are_matched_to_requests(admin: Administration, manager: FakeManagementNode) -> None:
    """The client requests the three sizes concurrently."""
    manager.results |= {"persistentSize": 70, "deliveringSize": 20, "scheduledSize": 5}
    manager.holds = {"persistentSize": 2}
    statistics = admin.statistics("q")
    assert (statistics.bytes_current, statistics.bytes_pending) == (45, 25)


def test_malformed_response_fails_only_its_request(admin: Administration, manager: FakeManagementNode) -> None:
    good = manager.results["listQueues"]
    for wrong in (text("no JSON"), b"\xa1\x01x"):
        manager.results["listQueues"] = wrong
        with pytest.raises(MessageFormatError, match="not valid JSON"):
            admin.statistics("q")
    manager.results["listQueues"] = good
    assert admin.statistics("q").messages_current == 0


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda message: message[:-1], id="truncated"),
        pytest.param(lambda message: message.replace(text("a"), b"\xa1\x01\xff", 1), id="properties"),
        pytest.param(lambda message: message.replace(b"Succeeded", b"Succeede\xff"), id="application properties"),
        pytest.param(lambda message: described(PROPERTIES, encode_list([NULL] * 5 + [encode_list([])])), id="correlation id"),
    ],
)
def test_undecodable_response_does_not_end_the_connection(
    admin: Administration, manager: FakeManagementNode, damage: Callable[[bytes], bytes]
) -> None:
    manager.damage = damage
    with pytest.raises(MessageFormatError):
        admin.statistics("q")
    manager.damage = lambda message: message
    assert admin.statistics("q").messages_current == 0


@pytest.mark.parametrize(("status", "body"), [("²", NULL), ("OK", NULL), ("200", b"\xa1\x01\xff")])
def test_undecodable_rabbitmq_response_fails_only_its_request(peer: Peer, status: str, body: bytes) -> None:
    responses = [(status, body), ("200", text("fine"))]

    def respond(conversation: Conversation, frame: Frame) -> None:
        request_id = read(frame.payload, scan(frame.payload).properties)[0][0]
        status, body = responses.pop(0)
        fields = encode_list([NULL, NULL, NULL, text(status), NULL, text(request_id)])
        link = next(link for link in conversation.links.values() if link.is_receiver)
        conversation.transfer(link, described(PROPERTIES, fields) + described(VALUE, body))

    peer.on[TRANSFER] = respond
    with jmsclient.connect(f"{peer.url}?reconnect=no") as connection:
        transport = connection._core.transport
        pair = LinkPair(getattr(transport, "present", transport).context)
        with pytest.raises(MessageFormatError):
            pair.call("GET", "/queues/q", None, SYSTEM_CLOCK.deadline(TIMEOUT))
        assert pair.call("GET", "/queues/q", None, SYSTEM_CLOCK.deadline(TIMEOUT)) == (200, "fine")


def test_missing_response_field_is_named_in_the_error(admin: Administration, manager: FakeManagementNode) -> None:
    manager.results["listQueues"] = json.dumps({"data": [{"name": "q", "address": "q"}]})
    with pytest.raises(UnsupportedFeatureError, match="this version of the broker does not report 'deliveringCount'"):
        admin.statistics("q")


def test_rejected_request_raises_configuration_error(admin: Administration, peer: Peer, manager: FakeManagementNode) -> None:
    assert admin.statistics("q").messages_current == 0
    rejected = described(0x25, encode_list([described(0x1D, encode_list([b"\xa3\x06failed", text("tx is null")]))]))
    default_handler = peer.on[TRANSFER]
    peer.on[TRANSFER] = lambda conversation, frame: conversation.send(
        frame.channel, DISPOSITION, TRUE, uint(frame[1]), uint(frame[1]), TRUE, rejected
    )
    with pytest.raises(ConfigurationError, match="tx is null"):
        admin.statistics("q")
    peer.on[TRANSFER] = default_handler
    assert admin.statistics("q").messages_current == 0


def test_detach_fails_pending_request_and_next_request_reattaches(
    admin: Administration, peer: Peer, manager: FakeManagementNode
) -> None:
    default_handler = peer.on[TRANSFER]
    error = described(0x1D, encode_list([b"\xa3\x0bamqp:forced", text("go away")]))

    def closed(conversation: Conversation, frame: Frame) -> None:
        conversation.detach(conversation.links[frame.channel, frame[0]], error)

    peer.on[TRANSFER] = closed
    with pytest.raises(ConfigurationError, match="go away"):
        admin.statistics("q")
    peer.on[TRANSFER] = default_handler
    assert admin.statistics("q").messages_current == 0


def test_connection_loss_fails_pending_request(admin: Administration, peer: Peer, manager: FakeManagementNode) -> None:
    failures: list[JmsClientError] = []

    def request() -> None:
        try:
            admin.statistics("q")
        except JmsClientError as failure:
            failures.append(failure)

    manager.holds = {"listQueues": 10}
    thread = threading.Thread(target=request)
    thread.start()
    peer.last.wait_for(lambda: manager.held, "nothing was asked")
    peer.last.socket.shutdown(2)
    thread.join(TIMEOUT)
    assert [type(error) for error in failures] == [ConnectionLostError]
