"""Tests attach, refusal, detach, and the reuse of link names and handles (AMQP 1.0 sections 2.6.1 to 2.6.6)."""

from __future__ import annotations

from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.performatives import Attach, Coordinator, Detach, Flow, Source, Target
from tests.support.amqp.engine_pair import Pair, bodies, frames, take_output


def test_attach_exchanges_termini_capabilities_and_properties() -> None:
    pair = Pair()
    session, _ = pair.session()
    pair.server.events()
    link = session.receiver("l", Source("q", filter={"a": 1}), Target("me"), desired=("shared",), properties={"paired": True})
    pair.run()
    other = pair.server_endpoint(EventType.OPENED)
    assert other.remote.desired_capabilities == ("shared",)
    assert other.remote.properties == {"paired": True}
    assert other.remote_terminus == Target("me")
    other.attach(Source("q", dynamic=True), Target("me"), offered=("shared",), properties={"more": 1})
    pair.run()
    assert link.remote is not None
    assert link.remote.offered_capabilities == ("shared",)
    assert link.remote.properties == {"more": 1}
    assert link.remote_address == "q"
    assert not link.refused


def test_refused_link_gets_null_terminus_and_detach_with_error() -> None:
    pair = Pair()
    session, _ = pair.session()
    pair.server.events()
    link = session.sender("l", Source("me"), Coordinator(("amqp:local-transactions",)))
    pair.run()
    other = pair.server_endpoint(EventType.OPENED)
    assert isinstance(other.remote.target, Coordinator)
    condition = Condition("amqp:not-implemented", "no transactions here")
    other.attach(None, None)
    other.close(condition)
    assert [event.type for event in pair.run()] == [EventType.OPENED, EventType.CLOSED]
    assert link.refused
    assert link.remote_closed
    assert link.closed
    assert link.condition == condition
    assert link.fully_closed, "the engine answers the detach"


def test_credit_is_not_sent_before_peer_attaches() -> None:
    """The link keeps the credit until then."""
    pair = Pair()
    session, _ = pair.session()
    pair.server.events()
    link = session.receiver("l", Source("q"), Target("me"))
    link.grant(5)
    assert [type(performative) for _, performative, _ in frames(take_output(pair.client))] == [Attach]
    pair.server.receive(b"")
    pair.client.receive(b"")
    assert link.credit == 5


def test_early_credit_is_sent_when_peer_attaches() -> None:
    pair = Pair()
    session, _ = pair.session()
    pair.server.events()
    link = session.receiver("l", Source("q"), Target("me"))
    link.grant(5)
    pair.run()
    other = pair.server_endpoint(EventType.OPENED)
    assert other.credit == 0
    other.attach(other.remote.source, other.remote.target)
    pair.run()
    assert other.credit == 5


def test_simultaneous_detach_closes_both_ends() -> None:
    pair = Pair()
    link, other = pair.receiver(credit=3)
    other.send([b"on its way"])
    other.close()
    link.close()
    assert EventType.CLOSED in [event.type for event in pair.run()]
    assert link.fully_closed
    assert other.fully_closed
    assert bodies(link) == []


def test_non_closing_detach_allows_reattach() -> None:
    pair = Pair()
    link, other = pair.receiver()
    link.detach()
    assert [event.type for event in pair.run()] == [EventType.CLOSED]
    assert pair.last(Detach, to_client=True).closed is False
    assert not link.closed
    again, _ = pair.receiver(link.session, link.name)
    assert again.remote_open
    assert other.fully_closed


def test_reattach_with_same_name_ignores_closed_predecessor() -> None:
    """The client sends attach, detach and attach for one name before the first response (AMQP 1.0 section 2.6.4)."""
    pair = Pair()
    session, _ = pair.session()
    pair.server.events()
    first = session.receiver("same", Source("a"), Target("me"))
    first.close()
    second = session.receiver("same", Source("b"), Target("me"))
    pair.run()
    for event in pair.server.events():
        if event.type is EventType.OPENED and not event.endpoint.remote_closed:
            event.endpoint.attach(event.endpoint.remote.source, event.endpoint.remote.target)  # type: ignore[attr-defined]
    pair.run()
    assert second.remote_address == "b"
    assert second.remote_open
    assert not second.remote_closed


def test_peer_may_reuse_handle_after_detach() -> None:
    pair = Pair(server={"handle_max": 0})
    session, _ = pair.session()
    for name in ("a", "b", "c"):
        link, other = pair.receiver(session, name, credit=2)
        other.send([name.encode()])
        pair.run()
        assert bodies(link) == [name.encode()]
        other.close()
        pair.run()


def test_sender_and_receiver_may_share_a_link_name() -> None:
    """The two links of a link pair share a name."""
    pair = Pair()
    session, _ = pair.session()
    link, server_link = pair.receiver(session, "pair", credit=1)
    back, other = pair.sender(session, "pair", credit=1)
    back.send([b"request"])
    server_link.send([b"response"])
    pair.run()
    assert bodies(other) == [b"request"]
    assert bodies(link) == [b"response"]


def test_presettled_transfers_are_not_tracked() -> None:
    pair = Pair()
    link, other = pair.receiver(credit=10)
    other.send([b"a", b"b"], settled=True)
    pair.run()
    (run,) = link.take().runs
    assert run.settled
    assert not other.session.dispositions.unsettled


def test_drain_without_credit_completes() -> None:
    pair = Pair()
    link, _ = pair.receiver()
    link.drain()
    pair.run()
    assert pair.last(Flow).drain
    assert link.drained
