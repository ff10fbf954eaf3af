"""Tests that a known `_AMQ_DUPL_ID`, which fails a whole transaction over AMQP, holds up or loses no other message of a batch."""

from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from jmsclient.clock import SystemClock
from jmsclient.destination import parse_destination
from jmsclient.errors import (
    ConnectionLostError,
    MessageTooLargeError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
)
from jmsclient.transport.capabilities import DUPLICATE_ID
from jmsclient.trigger.sending.send_queue import SendMode, SendQueue
from jmsclient.trigger.state.publication import OutgoingMessage, Publication, SendInDoubtError, SendWithdrawnError
from tests.support.fake_jms_sends import line

OUT = parse_destination("out")
KNOWN = TransactionRolledBackError("the broker did not commit (failed: Duplicate message detected - message will not be routed.)")
LOST = TransactionRolledBackError("the connection was lost before the commit")
LOST.__cause__ = ConnectionLostError()
UNCONFIRMED = object()
CONNECTIONS = SimpleNamespace(capabilities=SimpleNamespace(refusal_ends_send=False))


def send_calls(calls, faults=(), attempts=None, room=100):
    """Send each call's words in one batch, with their first letters as ids. The broker knows `k`. Return the words that arrived."""
    known, arrived, faults, threads, done = {"k"}, [], list(faults), SimpleQueue(), []
    attempts = [] if attempts is None else attempts

    def send(destination, contents, deadline, terms):
        attempts.append(" ".join(content.body() for content in contents))
        assert len(attempts) < 12, "the queue makes no progress"
        ids = [content.properties()[DUPLICATE_ID] for content in contents]
        if len(contents) > room:
            raise ResourceAllocationError("full")
        if faults == [UNCONFIRMED]:
            faults.clear()
            terms.duplicate_cache = "broker"
            raise SendError("out: no confirmation", in_doubt=[content.message_id for content in contents])
        if faults or (terms.atomic and known.intersection(ids)):
            raise SendError("out: failed", unsent=[content.message_id for content in contents]) from (faults or [KNOWN]).pop()
        for content, duplicate_id in zip(contents, ids, strict=True):
            if duplicate_id not in known:
                arrived.append(content.body())
            known.update(() if terms.atomic else duplicate_id)
        known.update(ids)

    resources = SimpleNamespace(run=lambda function, name: threads.put(function), refusals=set(), connections=CONNECTIONS)
    queue = SendQueue("split", SystemClock(), resources, lambda publication: {}, send, lambda: SendMode.ATOMIC)
    publications = [
        Publication([OutgoingMessage(order, OUT, line(word, word[0], word)) for order in call.split("|") for word in order.split()])
        for call in calls
    ]
    queue.submit(publications, done.append)
    threads.get_nowait()()
    assert [publication.error for publication in done] == [None] * len(calls)
    return " ".join(sorted(arrived))


@pytest.fixture(autouse=True)
def give_up_soon(monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.sending.send_queue.REFUSAL_TIMEOUT", 5.0)


@pytest.mark.parametrize(
    ("calls", "arrived"),
    [
        (["k1 k2 k3"], ""),
        (["a1 a2", "k1 k2", "b1 b2"], "a1 a2 b1 b2"),
        (["a1", "k1 k2", "b1 b2"], "a1 b1 b2"),
        (["a1 a2", "k1", "b1 b2"], "a1 a2 b1 b2"),
        (["a1 a2|k1 k2|b1 b2"], "a1 a2 b1 b2"),
        (["a1 a2 k1 k2 b1 b2"], "a1 a2 b1 b2"),
        (["a1 a2 k1"], "a1 a2"),
        (["k1 a1 k2"], "a1"),
    ],
    ids=str,
)
@pytest.mark.slow_except(2)
def test_known_id_drops_only_its_own_messages(calls, arrived):
    assert send_calls(calls) == arrived


@pytest.mark.parametrize(
    "fault", [LOST, ResourceAllocationError("full"), ResourceAllocationError("'Duplicate message detected' is full")], ids=str
)
def test_messages_with_one_id_still_share_a_commit_after_another_failure(fault):
    assert send_calls(["a1 a2 a3"], [fault, fault]) == "a1 a2 a3"


def test_calls_still_share_a_batch_after_another_failure():
    attempts = []
    send_calls(["a1", "b1"], [LOST], attempts)
    assert attempts == ["a1 b1", "a1 b1"]


def test_call_with_a_failed_group_is_retried_alone_although_it_has_other_messages():
    attempts = []
    assert send_calls(["a1 b1 b2", "c1"], [LOST], attempts) == "a1 b1 b2 c1"
    assert attempts[:2] == ["a1 b1 b2 c1", "a1"]


def test_unconfirmed_calls_are_repeated_in_turn():
    attempts = []
    send_calls(["a1", "b1"], [UNCONFIRMED], attempts)
    assert attempts == ["a1 b1", "a1", "b1"]


def test_refused_message_without_a_group_is_retried():
    assert send_calls(["a1"], [KNOWN]) == "a1"


@pytest.mark.parametrize(
    "calls", [["a1 a2", "b1 b2", "c1 c2"], ["a1", "b1 b2", "c1 c2"], ["a1 a2|b1 b2|c1 c2"], ["a1 a2 b1 b2 c1 c2"]], ids=str
)
def test_groups_that_do_not_fit_a_queue_together_arrive_in_turn(calls):
    assert send_calls(calls, room=2) == " ".join(calls).replace("|", " ")


@pytest.mark.parametrize("mode", [SendMode.PIPELINED, SendMode.ATOMIC])
@pytest.mark.parametrize("shared_error", [MessageTooLargeError("too large"), TransactionRolledBackError("no reason")], ids=str)
@pytest.mark.parametrize("calls", [["a1 a2", "b1 large", "c1 c2"], ["a1 a2|b1 large|c1 c2"], ["b1 large|a1 a2", "c1 c2"]], ids=str)
def test_refused_call_sends_nothing_although_it_has_shared_a_batch(calls, shared_error, mode):
    arrived, threads, done, errors = [], SimpleQueue(), [], [shared_error]

    def send(destination, contents, deadline, terms):
        bodies = [content.body() for content in contents]
        if "large" in bodies:
            raise errors.pop() if errors else MessageTooLargeError("too large")
        arrived.append(" ".join(bodies))

    resources = SimpleNamespace(run=lambda function, name: threads.put(function), refusals=set(), connections=CONNECTIONS)
    queue = SendQueue("split", SystemClock(), resources, lambda publication: {}, send, lambda: mode)
    publications = [
        Publication([OutgoingMessage(order, OUT, line(word)) for order in call.split("|") for word in order.split()])
        for call in calls
    ]
    queue.submit(publications, done.append)
    threads.get_nowait()()
    assert arrived == ["a1 a2", "c1 c2"]
    (error,) = [error for call in done for error in (call.error, *call.refused.values()) if error]
    assert isinstance(error, MessageTooLargeError)


def test_call_with_a_permanent_refusal_does_not_end_the_batching_of_calls_ahead():
    attempts, threads = [], SimpleQueue()

    def submit(*calls):
        publications = [Publication([OutgoingMessage(word, OUT, line(word)) for word in call.split()]) for call in calls]
        queue.submit(publications, lambda publication: None)

    def send(destination, contents, deadline, terms):
        attempts.append(" ".join(content.body() for content in contents))
        if len(attempts) == 1:
            submit("b", "c")
        if "large" in attempts[-1]:
            raise MessageTooLargeError("too large")

    resources = SimpleNamespace(run=lambda function, name: threads.put(function), refusals=set(), connections=CONNECTIONS)
    queue = SendQueue("split", SystemClock(), resources, lambda publication: {}, send, lambda: SendMode.PIPELINED)
    submit("large a1 a2")
    threads.get_nowait()()
    assert attempts == ["large a1 a2", "large", "a1", "b c a2"]


@pytest.mark.parametrize(
    ("force", "fault", "result"),
    [
        (True, None, SendInDoubtError),
        (True, ResourceAllocationError("full"), SendInDoubtError),
        (False, ResourceAllocationError("full"), SendWithdrawnError),
        (False, KeyError("a bug"), KeyError),
    ],
)
def test_call_that_is_withdrawn_during_its_attempt_ends_once(force, fault, result):
    publications, threads, done = [Publication([OutgoingMessage("a", OUT, line("a"))])], SimpleQueue(), []

    def send(destination, contents, deadline, terms):
        queue.withdraw(publications, force=force)
        if fault is not None:
            raise fault

    resources = SimpleNamespace(run=lambda function, name: threads.put(function), refusals=set(), connections=CONNECTIONS)
    queue = SendQueue("split", SystemClock(), resources, lambda publication: {}, send, lambda: SendMode.PIPELINED)
    queue.submit(publications, done.append)
    threads.get_nowait()()
    assert [type(publication.error) for publication in done] == [result]


def test_failing_send_in_a_history_transaction_fails_its_whole_batch(monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.sending.send_queue.REFUSAL_TIMEOUT", 0.0)
    arrived, threads = [], SimpleQueue()

    def send(destination, contents, deadline, terms):
        if contents[0].body() == "bad":
            raise SendError("rejected")
        arrived.extend(contents)

    resources = SimpleNamespace(run=lambda function, name: threads.put(function), refusals=set(), connections=CONNECTIONS)
    queue = SendQueue("book", SystemClock(), resources, lambda publication: {}, send, lambda: SendMode.PIPELINED)
    publication = Publication([OutgoingMessage(word, OUT, line(word, word, word)) for word in ("bad", "good")])
    publication.in_transaction = True
    queue.submit([publication], lambda _: None)
    threads.get_nowait()()
    assert isinstance(publication.error, SendInDoubtError)
    assert arrived == []
