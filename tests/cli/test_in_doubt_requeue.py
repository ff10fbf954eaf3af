"""`in-doubt list` shows all that only a worker would finish, and `decide --requeue` returns it to the broker."""

import signal
from unittest.mock import Mock

import pytest

from jmsclient import (
    ConnectionLostError,
    HistoryUnavailableError,
    Message,
    MessageFormatError,
    Queue,
    ResourceAllocationError,
    SendError,
    Status,
    Worker,
    connect,
)
from jmsclient.cli.requeue import BATCH_BYTES, BATCH_SIZE, ParkedRequeue
from jmsclient.history import Join, open_history
from jmsclient.history.commands import Claim, Complete, Outgoing, split_frames
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.message.wire import WireDetails
from jmsclient.trigger.state.parked_sends import with_outgoing
from tests.support.cli import json_lines
from tests.support.waiting import wait_until

ORDERS, URL, HISTORY = "queue:///orders", "embedded:?store=store.db", ("--history", "sqlite:history.db")
REQUEUE = ("in-doubt", "decide", "--all", "--requeue", "--yes", "--url", URL, *HISTORY)


@pytest.fixture
def store(jmsclient, monkeypatch):
    monkeypatch.chdir(jmsclient.folder)
    connect(URL).close()
    with open_history(HISTORY[1]) as history:
        yield history


def content(key, destination=ORDERS):
    headers = {"message_id": f"ID:{key}", "destination": destination, "persistent": True, "priority": 4, "timestamp": 1.0}
    return PlainContent(kind=MessageKind.TEXT, body=key, properties={"uuid": key}, **headers)


def park(store, key, trigger=ORDERS, envelope=None):
    store.park(trigger, key, source="uuid", token=key, envelope=envelope or encode(content(key, trigger)), reason="abandoned")


def requeue(store, send, messages, to=None):
    with connect(URL) as connection:
        ParkedRequeue(store, connection, send, to, "ada").run(messages)


def waiting(queue):
    with connect(URL) as connection:
        return [message.text for message in connection.create_session().create_browser(queue)]


def test_list_shows_decided_messages_open_joins_and_unsent_messages(jmsclient, store):
    park(store, "decided")
    store.decide(ORDERS, "decided", Status.NEW, "ada")
    envelope = encode(content("a"))
    store.exchange(
        [Join(trigger="j", id="open", source="activation", token="t", place=ORDERS, member="a", envelope=envelope, needed=2)]
    )
    store.exchange([Complete(trigger=ORDERS, id="done", token="t", outgoing=[Outgoing(ORDERS, "", envelope)])])
    hints = jmsclient("in-doubt", "list", *HISTORY).stderr
    for kind in ("decided messages", "unsent messages"):
        assert f"{kind} that wait in the history for a worker: 1;" in hints
    assert "open joins that wait in the history for further messages: 1;" in hints
    assert "-1" not in jmsclient("in-doubt", "list", "--all", *HISTORY).stdout.split()
    result = jmsclient("in-doubt", "list", "--all", "--format=json", *HISTORY)
    assert [row["id"] for row in json_lines(result.stdout)] == ["open", "decided"]
    assert "unsent messages" in result.stderr


def test_dry_run_does_not_requeue_a_named_message(jmsclient, store):
    park(store, "parked")
    by_id = ["parked" if word == "--all" else word for word in REQUEUE]
    assert (jmsclient(*by_id, "--dry-run").returncode, waiting("orders")) == (0, [])
    assert (jmsclient(*by_id).returncode, waiting("orders")) == (0, ["parked"])


def test_requeued_messages_leave_the_history_and_a_later_worker_runs_them(jmsclient, store):
    for key in ("parked", "new", "duplicate"):
        park(store, key)
    for key in ("new", "duplicate"):
        store.decide(ORDERS, key, key, "ada")
    assert (jmsclient(*REQUEUE, "--dry-run").returncode, waiting("orders")) == (0, [])
    assert (jmsclient(*REQUEUE).returncode, waiting("orders")) == (0, ["parked", "new"])
    assert jmsclient("in-doubt", "list", "--all", *HISTORY).stdout == "no In Doubt messages\n"
    worker, handled = Worker(URL, history=store), []

    @worker.trigger("orders")
    def book(order: str):
        handled.append(order)

    with worker:
        wait_until(lambda: handled == ["parked", "new"])


def test_member_of_an_open_join_is_requeued_and_can_join_again(jmsclient, store):
    worker, handled = Worker(URL, history=store), []

    @worker.join(["orders", "payments"], "and", "order")
    def ship(messages: list[Message]):
        handled.extend(message.text for message in messages)

    with worker, connect(URL) as connection:
        connection.send("orders", "tea", properties={"order": "1"})
        wait_until(lambda: list(store.scan_pending()))
    assert (jmsclient(*REQUEUE).returncode, waiting("orders"), list(store.scan_pending())) == (0, ["tea"], [])
    with worker, connect(URL) as connection:
        wait_until(lambda: list(store.scan_pending()))
        connection.send("payments", "paid", properties={"order": "1"})
        wait_until(lambda: handled == ["tea", "paid"])


@pytest.mark.parametrize(("trigger", "header"), [("topic:///prices", "topic:///prices"), (ORDERS, "queue:///payouts")])
@pytest.mark.slow_except(1)
def test_message_without_a_proven_queue_needs_one_named(jmsclient, store, trigger, header):
    park(store, "tea", trigger, encode(content("tea", header)))
    for options in ((), ("--to", "topic:///prices")):
        assert jmsclient(*REQUEUE, *options).returncode == 1
        assert len(store.in_doubt()) == 1
    assert (jmsclient(*REQUEUE, "--to", "rest").returncode, waiting("rest")) == (0, ["tea"])


def test_message_does_not_return_to_a_stream(jmsclient, store):
    message = content("tea")
    message.wire = WireDetails(annotations={"x-stream-offset": 7})
    park(store, "tea", envelope=encode(message))
    assert (jmsclient(*REQUEUE).returncode, len(store.in_doubt())) == (1, 1)


def test_message_with_unsent_messages_is_not_requeued(jmsclient, store):
    park(store, "tea", envelope=with_outgoing(encode(content("tea")), "uuid", [(Queue("invoices"), content("invoice"))]))
    assert "its handler has run" in jmsclient(*REQUEUE).stderr
    assert (len(store.in_doubt()), waiting("orders")) == (1, [])


def test_message_stays_parked_if_the_send_fails(store):
    park(store, "tea")
    (parked,) = store.in_doubt()
    with pytest.raises(ResourceAllocationError):
        requeue(store, Mock(side_effect=ResourceAllocationError("full")), [parked])
    assert [(left.envelope, left.decision) for left in store.in_doubt()] == [(parked.envelope, None)]


def test_undecided_message_is_listed_without_the_time_of_a_decision(jmsclient, store):
    park(store, "parked")
    heading, row = jmsclient("in-doubt", "list", "--all", *HISTORY).stdout.splitlines()
    assert row[heading.index("decision") :].strip() == "needs a person"


def test_named_queue_replaces_the_queue_of_a_single_message(store, capsys):
    park(store, "tea")
    (parked,) = store.in_doubt()
    requeue(store, Mock(), [parked], Queue("rest"))
    assert capsys.readouterr().out.endswith(": requeued on rest\n")


def test_named_queue_takes_only_the_members_of_a_join_that_have_no_queue(store, capsys):
    for place in (ORDERS, "topic:///prices"):
        member = {"place": place, "member": "a", "envelope": encode(content("a", place))}
        store.exchange([Join(trigger="j", id="open", source="activation", token="t", needed=3, **member)])
    (parked,) = store.scan_pending()
    requeue(store, Mock(), [parked], Queue("rest"))
    assert capsys.readouterr().out.endswith(": requeued on orders and rest\n")


def test_message_that_was_decided_after_its_selection_is_not_requeued(store, capsys):
    park(store, "tea")
    (parked,) = store.in_doubt()
    store.decide(ORDERS, "tea", Status.NEW, "bob")
    requeue(store, Mock(), [parked])
    assert "it has just changed" in capsys.readouterr().err


def interfere_after_lookup(store, monkeypatch, command):
    """Let a worker's command reach the history between the lookup and the claim of `requeue`."""
    lookup_many = store.lookup_many

    def look_up_and_interfere(*arguments):
        entries = lookup_many(*arguments)
        assert store.exchange([command])[0].done
        monkeypatch.setattr(store, "lookup_many", lookup_many)
        return entries

    monkeypatch.setattr(store, "lookup_many", look_up_and_interfere)


def test_message_that_a_worker_claims_first_is_not_requeued(store, monkeypatch, capsys):
    park(store, "tea")
    store.decide(ORDERS, "tea", Status.NEW, "bob")
    (parked,) = store.decided()
    send = Mock()
    interfere_after_lookup(store, monkeypatch, Claim(trigger=ORDERS, id="tea", source="uuid", token="w", decided=True, lease=600))
    requeue(store, send, [parked])
    assert "a worker holds it" in capsys.readouterr().err
    send.assert_not_called()
    assert store.lookup(ORDERS, "tea", source="uuid").token == "w"


def test_join_set_that_gains_a_member_before_the_claim_is_not_requeued(store, monkeypatch, capsys):
    def join(place):
        member = {"place": place, "member": "a", "envelope": encode(content("a", place))}
        return Join(trigger="j", id="open", source="activation", token="t", needed=3, **member)

    store.exchange([join(ORDERS)])
    (parked,) = store.scan_pending()
    send = Mock()
    interfere_after_lookup(store, monkeypatch, join("queue:///payments"))
    requeue(store, send, [parked])
    assert "a worker has just added to its set" in capsys.readouterr().err
    send.assert_not_called()
    assert [len(list(split_frames(left.envelope))) for left in store.scan_pending()] == [2]


@pytest.mark.parametrize(("trigger", "header"), [("orders", "queue://orders"), ("queue://orders", "orders")])
def test_optional_prefix_of_classic_names_the_same_queue(jmsclient, store, trigger, header):
    """Over AMQP, 0.12.0 parked the messages of STOMP and OpenWire senders with that prefix."""
    park(store, "tea", Queue(trigger).address, encode(content("tea", Queue(header).address)))
    assert (jmsclient(*REQUEUE).returncode, waiting(Queue(trigger))) == (0, ["tea"])


def park_several(store, keys="abcd"):
    for key in keys:
        park(store, key)
    return store.list_parked()


def left(store):
    return [message.id for message in store.in_doubt()]


def test_messages_are_sent_in_batches_and_in_order(store):
    keys, send = [str(number) for number in range(BATCH_SIZE + 1)], Mock()
    requeue(store, send, park_several(store, keys))
    assert [[copy.body() for copy in call.args[1]] for call in send.call_args_list] == [keys[:-1], keys[-1:]]
    assert left(store) == []


@pytest.mark.parametrize(
    ("error", "stay", "uncertain"),
    [
        (SendError("lost", confirmed=["ID:a"], in_doubt=["ID:b", "ID:c"], unsent=["ID:d"]), "bcd", "bc"),
        (ConnectionLostError("lost"), "abcd", "abcd"),
        (KeyboardInterrupt(), "abcd", "abcd"),
        (ResourceAllocationError("full"), "abcd", ""),
    ],
)
def test_interruption_keeps_unconfirmed_messages_and_names_the_uncertain(store, capsys, error, stay, uncertain):
    send = Mock(side_effect=error)
    with pytest.raises(type(error)):
        requeue(store, send, park_several(store))
    output = capsys.readouterr()
    assert (left(store), send.call_count) == (list(stay), 1)
    assert output.out.splitlines() == [f"orders {key}: requeued on orders" for key in "abcd" if key not in stay]
    assert output.err.splitlines() == [f"orders {key} stays in the history, but may have been requeued too" for key in uncertain]


def test_refused_message_does_not_stop_its_batch(store, capsys):
    sent = []

    def send(_, copies):
        if any(copy.body() == "b" for copy in copies):
            raise MessageFormatError("too large")
        sent.extend(copy.body() for copy in copies)

    requeue(store, send, park_several(store))
    assert (sent, left(store), capsys.readouterr().err) == (list("acd"), ["b"], "orders b stays in the history: too large\n")


def test_history_outage_after_the_send_names_the_requeued_messages(store, capsys, monkeypatch):
    def send(*_):
        monkeypatch.setattr(store, "exchange", Mock(side_effect=HistoryUnavailableError("down")))

    with pytest.raises(HistoryUnavailableError):
        requeue(store, send, park_several(store, "ab"))
    assert capsys.readouterr().err.splitlines() == [f"orders {key} was requeued, but may also be in the history" for key in "ab"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_stop_signal_ends_the_command_between_two_batches(store, capsys, number):
    keys, send = [str(key) for key in range(BATCH_SIZE + 1)], Mock(side_effect=lambda *_: signal.raise_signal(number))
    with pytest.raises(KeyboardInterrupt):
        requeue(store, send, park_several(store, keys))
    output = capsys.readouterr()
    assert (left(store), len(output.out.splitlines()), output.err) == (keys[-1:], BATCH_SIZE, "")


def open_set(store, *places):
    for place in places:
        member = {"place": place, "member": "a", "envelope": encode(content("a", place))}
        store.exchange([Join(trigger="j", id="open", source="activation", token="t", needed=3, **member)])


def test_join_set_stays_in_the_history_until_all_its_members_are_sent(store, capsys):
    open_set(store, ORDERS, "queue:///payments")
    with pytest.raises(ResourceAllocationError):
        requeue(store, Mock(side_effect=[None, ResourceAllocationError("full")]), store.list_pending())
    assert (left(store), capsys.readouterr().err) == (["open"], "j open stays in the history, but may have been requeued too\n")


def test_open_join_set_is_shown_with_its_members(jmsclient, store):
    open_set(store, ORDERS)
    shown = jmsclient("in-doubt", "show", "open", "--format=json", *HISTORY)
    assert [row["body"] for row in json_lines(shown.stdout)] == [["a"]]


def test_large_messages_end_a_batch_early(store):
    message, send = content("x" * (BATCH_BYTES // 4)), Mock()  # the text is also its id and its uuid
    for key in "abc":
        park(store, key, envelope=encode(message))
    requeue(store, send, store.list_parked())
    assert [len(call.args[1]) for call in send.call_args_list] == [2, 1]
