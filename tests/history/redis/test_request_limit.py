"""No request has more arguments than ElastiCache Serverless accepts."""

import pytest

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import open_history
from jmsclient.history.commands import Claim, CommandBatch, Complete, Decide, Outgoing, Read
from jmsclient.history.outbox import BATCH_MESSAGES, OutboxQueue
from jmsclient.history.redis import servers
from jmsclient.history.tokens import new_token

pytestmark = pytest.mark.real
LIMIT = 3999
IDS = [str(number) for number in range(2500)]
QUEUE = OutboxQueue("t", "queue:///out")


@pytest.fixture
def sizes(monkeypatch):
    """The number of arguments of each request."""
    sizes, pack = [], servers.pack_command
    if pack is None:
        pytest.skip("needs hiredis")
    monkeypatch.setattr(servers, "pack_command", lambda request: sizes.append(len(request)) or pack(request))
    return sizes


@pytest.fixture
def history(redis_url):
    with open_history(redis_url, namespace=new_token()) as history:
        yield history


def claims(ids):
    return CommandBatch(Claim(trigger="t", id="", token=""), ids, [f"token {id_}" for id_ in ids])


def test_long_exchange_keeps_its_order(history, sizes):
    keys = [{"trigger": f"t{id_}", "id": id_, "token": "own"} for id_ in IDS[:400]]
    assert all(reply.done for reply in history.exchange([Claim(**key) for key in keys]))
    assert LIMIT - 100 < max(sizes) <= LIMIT
    replies = history.exchange([kind(**key) for kind in (Decide, Complete, Read) for key in keys])
    assert [reply.done for reply in replies[:800]] == [False] * 400 + [True] * 400
    assert {reply.entry.outcome for reply in replies[800:]} == {"done"}
    assert max(sizes) <= LIMIT


def test_batch_that_is_cut_gets_its_own_replies(history, sizes):
    history.claim("t", IDS[-1], token="other")
    small, large, last = history.begin([claims(["a"]), claims(IDS), claims(["b", "c"])]).replies()
    assert [reply.done for reply in (*small, *last)] == [True] * 3
    assert [reply.done for reply in large] == [True] * (len(IDS) - 1) + [False]
    assert max(sizes) <= LIMIT


def test_no_command_is_sent_after_a_call_that_has_failed(history, monkeypatch):
    def fail(*_):
        raise HistoryUnavailableError("the connection was cut")

    monkeypatch.setattr(history._marks, "record", fail)
    with pytest.raises(HistoryUnavailableError):
        history.begin([claims(IDS)]).replies()
    assert history.lookup("t", IDS[-1]) is None


def test_outbox_redirects_many_held_messages_in_one_call(history, sizes):
    outbox = history.outbox
    history.exchange(
        [Complete(trigger="t", id="1", token="own", outgoing=[Outgoing(QUEUE.destination, "k", id_.encode()) for id_ in IDS])]
    )
    first = outbox.take(QUEUE, "relay", 60.0)[0][0]
    outbox.settle(QUEUE, "relay", [], {first: "missing"})
    for _ in range(0, len(IDS), BATCH_MESSAGES):
        outbox.take(QUEUE, "relay", 60.0)
    held = outbox.held(QUEUE)
    sizes.clear()
    outbox.rewrite(QUEUE, {position: b"1 2 " + envelope for position, _, envelope in held})
    assert len(sizes) == 1
    assert [envelope for _, _, envelope in outbox.held(QUEUE)] == [b"1 2 " + id_.encode() for id_ in IDS[1:]]
    assert outbox.in_use([*IDS, "t"]) == ["t"]
    assert max(sizes) <= LIMIT
