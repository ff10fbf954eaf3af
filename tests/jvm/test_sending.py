"""What arrives at a broker that blocks, refuses or loses a Java client's sends, and what the caller is told. Without Java."""

import logging
from contextlib import ExitStack, nullcontext
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from jmsclient import Queue
from jmsclient.errors import (
    JmsClientError,
    MessageTooLargeError,
    ResourceAllocationError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.message.commit_groups import commit_group, divide_single_group
from jmsclient.outbox.sender import BatchSender
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.sender import UnsafeRepeatError
from jmsclient.trigger.sending.outbox import stage
from jmsclient.trigger.sending.send_queue import SendMode, SendQueue
from jmsclient.trigger.state.publication import OutgoingMessage, Publication, SendInDoubtError, SendWithdrawnError
from jmsclient_jvm.errors import SendRefusedAtCommitError
from tests.support.fake_jms_sends import OUT, FakeBroker, line
from tests.support.random_cases import tries
from tests.support.timeline import Timeline

each_product = pytest.mark.parametrize("product", ["artemis", "classic"])
each_seed = pytest.mark.parametrize("seed", range(tries(150)))


@pytest.fixture
def create_broker(monkeypatch):
    with ExitStack() as stack:
        yield lambda *product, seed=1, **settings: FakeBroker(
            monkeypatch, stack.enter_context(Timeline(Random(seed))), *product, **settings
        )


def unreliable_broker(create_broker, product, seed):
    """Return a broker with a seeded schedule of limits, consumption and lost connections. It recovers within a few minutes."""
    random = Random(seed)
    broker = create_broker(product, seed=seed, room=random.choice([0, 3, 12, 999]), refuses=random.random() < 0.3)
    broker.commit_faults = random.choices(
        [None, "before", "after", "refused", "slow"], [10, 1, 1, 1, 0.5], k=random.choice([0, 12])
    )
    broker.latency = random.choice([0.001, 0.001, 0.05])

    def disturb():
        for _ in range(12):
            broker.timeline.pause(random.choice([0.004, 0.3, 1.6, 2.1, 7]))
            broker.cut() if random.random() < 0.1 else broker.consume(random.choice([1, 2, 9]))
        broker.consume(999)

    broker.timeline.thread(disturb).start()
    return broker, random


def send(sender, messages, timeout=4.0):
    """Return the texts that are reported as confirmed, in doubt and unsent."""
    texts = [content.body() for content in messages]
    try:
        ids = [receipt.message_id for receipt in sender.send(messages, room_deadline=0.0, confirm_timeout=timeout)]
    except SendError as error:
        ids = [*error.confirmed, *error.in_doubt, *error.unsent]
        assert ids == [content.message_id for content in messages]
        confirmed, attempted = len(error.confirmed), len(texts) - len(error.unsent)
        return texts[:confirmed], texts[confirmed:attempted], texts[attempted:]
    except JmsClientError:
        return [], [], texts
    assert ids == [f"ID:sent {text}" for text in texts]
    return texts, [], []


def lines(texts):
    return [line(str(text)) for text in texts]


def open_sender(broker, **settings):
    while True:
        try:
            return (session := broker.session(**settings)), session.open_sender(OUT, None)
        except JmsClientError:  # the connection was cut meanwhile
            pass


def arrived_of(broker, texts):
    return [text for text in broker.arrived if text in texts]


def assert_nothing_stays_open(broker):
    broker.timeline.pause(120)
    assert [session.uncommitted for session in broker.sessions if session.uncommitted] == []


@each_product
@each_seed
@pytest.mark.slow_except(12)
def test_producers_are_told_the_truth_and_messages_arrive_at_most_once_in_order(create_broker, product, seed):
    (broker, random), outcomes, finished = unreliable_broker(create_broker, product, seed), [], []
    timeline = broker.timeline

    def produce(name):
        session, sender = open_sender(broker)
        for turn in range(4):
            if session.is_closed or session.slot.context.failure:
                session, sender = open_sender(broker)
            messages = lines(f"{name}.{turn}.{number}" for number in range(random.choice([1, 1, 3, 20])))
            if random.random() < 0.15:
                timeline.thread(partial(close_later, session)).start()
            session.send_until = timeline.deadline(random.choice([None, None, 0.1]))
            confirmed, in_doubt, unsent = send(sender, messages, random.choice([0.5, 4, 30]))
            if unsent and not in_doubt and random.random() < 0.5:
                again, in_doubt, unsent = send(sender, messages[len(confirmed) :])
                confirmed += again
            outcomes.append((confirmed, in_doubt, unsent))
        finished.append(name)

    def close_later(session):
        timeline.pause(random.choice([0, 0.002, 0.3, 2]))
        session.begin_close()

    for name in "ab":
        timeline.thread(partial(produce, name)).start()
    timeline.run_until(lambda: len(finished) == 2)
    assert_nothing_stays_open(broker)
    for confirmed, in_doubt, unsent in outcomes:
        assert arrived_of(broker, confirmed + in_doubt + unsent) in (confirmed, confirmed + in_doubt)


@each_product
@each_seed
@pytest.mark.slow_except(12)
def test_transaction_arrives_whole_or_not_at_all_as_reported(create_broker, product, seed):
    broker, random = unreliable_broker(create_broker, product, seed)
    for turn in range(4):
        (session, sender), texts = open_sender(broker, transacted=True), [f"{turn}.{number}" for number in range(5)]
        if random.random() < 0.5:
            session.keeps_waiting = lambda _, seconds: seconds < 3
        try:
            if send(sender, lines(texts))[0] == texts and random.random() < 0.8:
                session.commit(None)
                allowed = [texts]
            else:
                allowed = [[]]
                session.rollback(redelivery_delay=0, deadline=None)
                session.commit(None)
        except TransactionInDoubtError:
            allowed = [[], texts]
        except JmsClientError:
            allowed = [[]]
        session.begin_close()
        broker.timeline.pause(1)
        assert arrived_of(broker, texts) in allowed
    assert_nothing_stays_open(broker)


class Handlers:
    """A trigger's send queue. Like a worker, it reconnects, and repeats a send only to the same node."""

    def __init__(self, broker):
        self.broker, self.session, self.done = broker, None, []
        resources = SimpleNamespace(
            run=lambda target, _: broker.timeline.thread(target).start(), refusals=set(), connections=Mock()
        )
        self.queue = SendQueue("split", broker.timeline, resources, lambda _: {}, self._send, lambda: SendMode.PIPELINED)

    def _send(self, _, contents, deadline, terms):
        if self.session is None or self.session.slot.context.failure:
            self.session, self.sender = open_sender(self.broker)
        self.session.keeps_waiting, terms.duplicate_cache = terms.keeps_waiting, self.session.duplicate_cache
        if terms.required_cache not in (None, terms.duplicate_cache):
            raise UnsafeRepeatError("another node")
        self.sender.send(contents, room_deadline=deadline, confirm_timeout=30)

    def submit(self, *calls):
        """Queue a handler call for each list of outgoing messages."""
        publications = [Publication(messages) for messages in calls]
        self.queue.submit(publications, self.done.append)
        return publications

    def run(self, *calls):
        publications = self.submit(*calls)
        self.broker.timeline.run_until(lambda: all(publication in self.done for publication in publications))
        return publications


def outgoing(contents, token="a"):
    return [OutgoingMessage(token, OUT, content) for content in contents]


@each_product
@each_seed
@pytest.mark.slow_except(12)
def test_messages_of_handlers_arrive_once_in_order_unless_the_call_reports_otherwise(create_broker, product, seed):
    broker, random = unreliable_broker(create_broker, product, seed)
    handlers, calls = Handlers(broker), {}
    for turn in "abcde":
        texts, share = [f"{turn}.{number}" for number in range(random.choice([1, 3, 20]))], random.choice([0, 0.8, 1])
        messages = outgoing([line(text, text if random.random() < share else None) for text in texts], turn)
        calls[publication := handlers.submit(messages)[0]] = messages
        broker.timeline.pause(random.choice([0, 0, 0.5, 3]))
        if random.random() < 0.15:
            handlers.queue.withdraw([publication])
    broker.timeline.run_until(lambda: len(handlers.done) == len(calls))
    assert_nothing_stays_open(broker)
    for publication, messages in calls.items():
        texts, confirmed = [message.content.body() for message in messages], sum(message.confirmed for message in messages)
        arrived = arrived_of(broker, texts)
        assert arrived == texts[: len(arrived)]
        if type(publication.error) is SendInDoubtError:
            assert len(arrived) >= confirmed
        else:
            assert isinstance(publication.error, SendWithdrawnError) or (publication.error, confirmed) == (None, len(texts))
            assert len(arrived) == confirmed


@each_product
def test_healthy_call_has_one_commit(create_broker, product):
    broker, texts = create_broker(product), [str(number) for number in range(600)]
    assert send(open_sender(broker)[1], lines(texts)) == (texts, [], [])
    assert (broker.arrived, broker.commits, broker.discarded) == (texts, 1, 0)


@each_product
@pytest.mark.parametrize("refuses", [False, True])
def test_call_that_exceeds_the_queue_arrives_in_parts(create_broker, product, refuses):
    broker, texts = create_broker(product, room=4, refuses=refuses), list("abcdefghijkl")

    def consume():
        while not broker.timeline.pause(0.2):
            broker.room = len(broker.arrived) + 4

    broker.timeline.thread(consume).start()
    assert send(open_sender(broker)[1], lines(texts)) == (texts, [], [])
    assert broker.arrived == texts


@each_product
def test_full_queue_holds_up_no_other_destination_of_its_session(create_broker, product):
    broker = create_broker(product, room=0)
    session, sender = open_sender(broker)
    with pytest.raises(ResourceAllocationError, match="is full"):
        sender.send(lines("a"), room_deadline=0.0, confirm_timeout=3)
    assert send(session.open_sender(Queue("other"), broker.timeline.deadline(1)), lines("b"))[0] == ["b"]


@each_product
@pytest.mark.parametrize(("retry", "arrived"), [(None, []), ("a", ["a"]), ("b", ["b"])])
def test_abandoned_send_is_committed_only_by_a_retry_of_that_very_message(create_broker, product, retry, arrived):
    broker = create_broker(product, room=0)
    sender = open_sender(broker)[1]
    assert send(sender, [line("a", message_id="ID:chosen")]) == ([], [], ["a"])
    broker.consume(5)
    broker.timeline.pause(1)
    if retry:
        assert send(sender, [line(retry, message_id="ID:chosen")], 30)[0] == [retry]
    assert_nothing_stays_open(broker)
    assert (broker.arrived, broker.discarded) == (arrived, retry != "a")


@each_product
def test_interrupted_caller_commits_nothing(create_broker, product, monkeypatch):
    broker = create_broker(product, room=0)
    sender, pause = open_sender(broker)[1], broker.timeline.pause

    def interrupt(*arguments):
        monkeypatch.setattr(broker.timeline, "pause", pause)
        pause(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(broker.timeline, "pause", interrupt)
    with pytest.raises(KeyboardInterrupt):
        send(sender, lines("ab"))
    broker.consume(5)
    assert_nothing_stays_open(broker)
    assert broker.arrived == []


@each_product
@pytest.mark.parametrize(("fault", "arrived"), [("before", []), ("after", ["a", "b"])])
def test_lost_commit_is_in_doubt(create_broker, product, fault, arrived):
    broker = create_broker(product)
    broker.commit_faults = [fault]
    assert (send(open_sender(broker)[1], lines("ab")), broker.arrived) == (([], ["a", "b"], []), arrived)


@each_product
def test_connection_that_is_lost_at_a_full_queue_leaves_nothing_in_doubt(create_broker, product):
    broker = create_broker(product, room=0)
    sender = open_sender(broker)[1]
    broker.timeline.thread(lambda: (broker.timeline.pause(0.5), broker.cut())).start()
    assert send(sender, lines("a")) == ([], [], ["a"])


@each_product
@pytest.mark.parametrize(("fault", "error"), [("refused", TransactionRolledBackError), ("after", TransactionInDoubtError)])
def test_failed_commit_of_a_transaction_names_its_outcome(create_broker, product, fault, error):
    broker = create_broker(product)
    session, sender = open_sender(broker, transacted=True)
    broker.commit_faults = [fault]
    send(sender, lines("a"))
    with pytest.raises(error):
        session.commit(None)


@pytest.mark.parametrize(
    ("fault", "outcome"),
    [
        ("slow", ([], ["a", "b"], [])),
        (JmsClientError("of unknown meaning"), ([], ["a", "b"], [])),
        (MessageTooLargeError("too large"), ([], [], ["a", "b"])),
        (SendRefusedAtCommitError("rollback only"), (["a", "b"], [], [])),
    ],
    ids=str,
)
def test_outcome_of_a_failed_commit_follows_its_cause(create_broker, fault, outcome):
    broker = create_broker()
    broker.commit_faults = [fault]
    assert send(open_sender(broker)[1], lines("ab")) == outcome


@each_product
def test_retries_at_a_full_queue_block_only_one_session(create_broker, product):
    broker = create_broker(product, room=0)
    sender = open_sender(broker)[1]
    assert [send(sender, lines(text))[2] for text in "abcd"] == [["a"], ["b"], ["c"], ["d"]]
    assert len(broker.sessions) == 1


def test_retry_with_other_properties_is_another_message(create_broker):
    broker = create_broker(room=0)
    sender = open_sender(broker)[1]
    send(sender, [line("a", "first", "ID:chosen")])
    broker.consume(5)
    send(sender, [line("a", "second", "ID:chosen")], 30)
    assert broker.known_ids == {"second"}


def test_parts_grow_again_after_a_refusal(create_broker):
    broker = create_broker()
    broker.commit_faults = ["refused"]
    send(open_sender(broker)[1], lines(range(100)))
    assert (len(broker.arrived), broker.commits) == (100, 7)


@each_product
def test_closing_its_session_ends_a_blocked_send(create_broker, product):
    broker = create_broker(product, room=0)
    (session, sender), start = open_sender(broker), broker.timeline.now
    broker.timeline.thread(
        lambda: (broker.timeline.pause(3), session.begin_close(), broker.timeline.pause(3), broker.consume(1))
    ).start()
    assert (send(sender, lines("a"), 60)[2], broker.timeline.now - start < 4) == (["a"], True)


@each_product
def test_send_that_waits_behind_a_blocked_one_moves_to_another_session(create_broker, product):
    broker = create_broker(product, room=0)
    session, sender = open_sender(broker)
    other, start = session.open_sender(Queue("other"), None), broker.timeline.now
    broker.timeline.thread(lambda: send(sender, lines("a"), 60)).start()
    broker.timeline.pause(0.1)
    assert (send(other, lines("b"), 60)[0], broker.timeline.now - start < 3) == (["b"], True)


def test_late_attempt_still_commits_its_whole_group(create_broker):
    broker, texts = create_broker("classic", latency=0.3), "a1 a2 a3 a4 a5 a6"
    relay = Relay(broker)
    relay.store(call(texts))
    assert (len(relay.send_batch().sent), broker.commits) == (6, 1)


def test_transaction_sends_nothing_after_its_caller_has_given_up(create_broker):
    broker = create_broker(room=0)
    session, sender = open_sender(broker, transacted=True)
    assert send(sender, lines("abc")) == ([], ["a"], ["b", "c"])
    broker.consume(5)
    session.commit(None)
    assert broker.arrived == ["a"]


def test_transaction_whose_caller_stops_waiting_cannot_commit_a_part(create_broker):
    broker = create_broker(room=1)
    session, sender = open_sender(broker, transacted=True)
    session.keeps_waiting = lambda _, seconds: seconds < 3
    send(sender, lines("ab"))
    broker.consume(5)
    with pytest.raises(TransactionRolledBackError):
        session.commit(None)


def test_commit_that_is_refused_for_an_oversized_send_is_rolled_back(create_broker):
    broker = create_broker()
    broker.commit_faults = [MessageTooLargeError("AMQ149005")]
    session, sender = open_sender(broker, transacted=True)
    send(sender, lines("a"))
    with pytest.raises(TransactionRolledBackError) as caught:
        session.commit(None)
    assert isinstance(caught.value.__cause__, MessageTooLargeError)
    assert (broker.arrived, broker.discarded) == ([], 1)


def test_refused_send_does_not_hide_earlier_sends_from_a_rollback(create_broker):
    broker = create_broker(room=1, refuses=True)
    session, sender = open_sender(broker, transacted=True)
    session.slot.work.unsettled = 1
    assert send(sender, lines("ab")) == (["a"], [], ["b"])
    session.rollback(redelivery_delay=0, deadline=None)
    assert broker.discarded == 1


def warnings(caplog):
    return sum(record.levelno == logging.WARNING and "dropped" in record.getMessage() for record in caplog.records)


def test_known_id_drops_only_its_own_message_with_a_warning(create_broker, caplog):
    broker = create_broker()
    broker.known_ids.add("b")
    assert send(open_sender(broker)[1], [line(text, text[0]) for text in ("a", "b", "c1", "c2", "d")])[1:] == ([], [])
    assert (broker.arrived, warnings(caplog)) == (["a", "c1", "d"], 2)


def test_repeat_logs_no_warning_although_a_later_commit_with_its_id_was_unconfirmed_too(create_broker, caplog):
    broker = create_broker()
    broker.commit_faults = ["after", "before"]
    in_doubt = [send(open_sender(broker)[1], [line(text, "unconfirmed twice")])[1] for text in ("a1", "a2", "a1")]
    assert (in_doubt, broker.arrived, warnings(caplog)) == ([["a1"], ["a2"], []], ["a1"], 0)


@pytest.mark.parametrize("fault", ["before", "after"])
@pytest.mark.parametrize(("ids", "is_repeated"), [("ab", True), (["a", None], False), ([None, None], False)])
def test_unconfirmed_send_is_repeated_only_if_each_message_has_an_id(create_broker, fault, ids, is_repeated):
    broker = create_broker()
    broker.commit_faults = [fault]
    [publication] = Handlers(broker).run(outgoing(map(line, "ab", ids)))
    assert (publication.error is None, broker.arrived) == (is_repeated, ["a", "b"] if is_repeated or fault == "after" else [])


class Relay:
    """An outbox with its relay's sender. Each round takes `batch` rows at most."""

    def __init__(self, broker, batch=500, key=None):
        self.broker, self.batch, self.key, self.rows, self.session = broker, batch, key, [], None
        self.capabilities = Capabilities(take_on_arrival=True, delivery_count="exact", reject="requeue")
        self.sender = BatchSender(SimpleNamespace(connections=self, sessions=self), broker.timeline)

    def borrow(self, *_, **__):
        if self.session is None or self.session.inner.slot.context.failure:
            inner, sender = open_sender(self.broker)
            self.session = SimpleNamespace(inner=inner, connection=self, senders=SimpleNamespace(sender=lambda *_: sender))
        return nullcontext(self.session)

    def discard(self, _):
        pass

    def store(self, messages):
        items = [SimpleNamespace(token=message.token, arrival=None) for message in messages]
        stage(lambda _: self.key, SimpleNamespace(outgoing=messages), items, store_delays=False, brokers=())
        self.rows += [(len(self.rows) + number, *message.row[1:]) for number, message in enumerate(messages)]

    def send_batch(self):
        result = self.sender.send(OUT.route, self.rows[: self.batch])
        self.rows = [row for row in self.rows if row[0] not in result.sent]
        return result

    def run(self, *calls):
        for messages in calls:
            self.store(messages)
        end = self.broker.timeline.now + 600
        while self.rows:
            self.send_batch()
            self.broker.timeline.pause(0.02)
            assert self.broker.timeline.now < end, "the relay has stalled"


each_route = pytest.mark.parametrize(
    "route",
    [Handlers, Relay, partial(Relay, key="k"), partial(Relay, batch=5)],
    ids=["handler", "outbox", "keyed", "small batches"],
)


def call(*members):
    """Return the messages of a call. A member is text such as "a1 a2 b", in which a small first letter is a duplicate id."""
    texts = [(member, text) for member in members for text in member.split()]
    return [OutgoingMessage(member, OUT, line(text, text[0] if text.islower() else None)) for member, text in texts]


@each_route
@pytest.mark.parametrize(
    ("calls", "arrived"),
    [
        ([["a1 a2 a3"]], "a1 a2 a3"),
        ([["a1 X b1 a2 b2"]], "a1 X b1 a2 b2"),
        ([["X Y Z"], ["a1 a2 a3"]], "X Y Z a1 a2 a3"),
        ([["a1 a2"], ["a3 a4"], ["a5"]], "a1 a2"),
        ([["a1 a2", "a3", "b1 b2"]], "a1 a2 b1 b2"),
        ([["a1"], ["a2 X a3 b1 b2"]], "a1 X b1 b2"),
        ([["a1"], ["b1 a2 b2"]], "a1 b1"),
    ],
    ids=str,
)
def test_only_the_messages_of_one_delivery_may_share_an_id(create_broker, caplog, route, calls, arrived):
    broker, calls = create_broker(), [call(*members) for members in calls]
    route(broker).run(*calls)
    assert (broker.arrived, warnings(caplog)) == (arrived.split(), sum(map(len, calls)) - len(arrived.split()))


@each_route
@pytest.mark.parametrize("fault", ["before", "after"])
def test_repeat_of_an_unconfirmed_send_is_whole_and_gets_no_warning(create_broker, caplog, route, fault):
    broker = create_broker()
    broker.commit_faults, sender = [fault], route(broker)
    sender.run(call("a1 a2 a3"))
    assert (broker.arrived, warnings(caplog)) == (["a1", "a2", "a3"], 0)
    sender.run(call("a1"))
    assert (broker.arrived, warnings(caplog)) == (["a1", "a2", "a3"], 1)


def test_unconfirmed_send_excuses_no_drop_of_another_message(create_broker, caplog):
    broker = create_broker()
    broker.commit_faults = ["after"]
    for text in ("first", "second"):
        send(open_sender(broker)[1], [line(text, "a")])
    assert (broker.arrived, warnings(caplog)) == (["first"], 1)


@each_route
def test_call_that_has_to_be_divided_warns_of_each_lost_message(create_broker, caplog, route):
    broker = create_broker(room=2)
    route(broker).run(call("a1 a2 a3"))
    assert (broker.arrived, warnings(caplog)) == (["a1"], 2)


@each_route
@pytest.mark.parametrize(
    ("product", "latency", "room", "count", "arrivals"),
    [("classic", 0.3, 99, 12, 12), ("classic", 0.3, 4, 8, 8), ("classic", 0.02, 999, 200, 200), ("artemis", 0.3, 2, 3, 1)],
)
@pytest.mark.slow_except(3)
def test_call_that_is_too_slow_for_one_commit_is_divided(create_broker, caplog, route, product, latency, room, count, arrivals):
    broker, texts = create_broker(product, latency=latency, room=room), [f"a{number}" for number in range(count)]

    def consume():
        while len(broker.arrived) <= arrivals:
            broker.timeline.pause(0.2)
            broker.room = len(broker.arrived) + room

    broker.timeline.thread(consume).start()
    route(broker).run(call(" ".join([*texts, "Z"])))
    assert (broker.arrived, warnings(caplog)) == ([*texts[:arrivals], "Z"], count - arrivals)


def test_relay_gets_past_a_known_id_on_a_slow_connection(create_broker, caplog):
    broker = create_broker(latency=1.0)
    broker.known_ids.add("a")
    Relay(broker).run(call("a1 a2 a3 a4 a5"), call("Z"))
    assert (broker.arrived, warnings(caplog)) == (["Z"], 5)


@pytest.mark.parametrize(("rounds", "latency"), [(2, 0.6), (10, 0.001)], ids=["few slow rounds", "many quick rounds"])
def test_relay_keeps_a_call_whole_while_its_queue_refuses_it(create_broker, rounds, latency):
    broker = create_broker(room=0, refuses=True, latency=latency)
    relay = Relay(broker)
    relay.store(call("a1 a2 a3"))
    assert not any(relay.send_batch().sent for _ in range(rounds))
    broker.room, broker.latency = 3, 0.001
    relay.run()
    assert broker.arrived == ["a1", "a2", "a3"]


@pytest.mark.parametrize(("divides", "grouped"), [(True, [4, 4, 4, 0, 0]), (False, [4, 4, 4, 4, 4])])
def test_relay_gives_up_each_group_after_three_slow_attempts_that_divided_it(create_broker, divides, grouped):
    relay, attempts = Relay(create_broker()), []

    def fail_slowly(contents, **_):
        attempts.append(sum(commit_group(content) is not None for content in contents))
        if divides:
            divide_single_group(contents[:2])
            divide_single_group(contents[2:4])
        relay.broker.timeline.pause(0.6)
        raise ResourceAllocationError("full")

    relay.borrow()
    relay.session.senders.sender = lambda *_: SimpleNamespace(send=fail_slowly)
    relay.store(call("a1 a2 b1 b2 Z"))
    for _ in grouped:
        relay.send_batch()
    assert attempts == grouped


def test_relay_refuses_a_row_with_an_invalid_destination(create_broker):
    relay = Relay(create_broker())
    relay.ready = lambda deadline: None
    relay.store(call("A"))
    result = relay.sender.send("queue:///", relay.rows)
    assert (result.sent, list(result.refused)) == ([], [0])


@each_route
def test_earlier_congestion_divides_no_call_that_fits(create_broker, route):
    broker = create_broker()
    broker.context.congestion.shrink(OUT.route, 2)
    route(broker).run(call("a1 a2 a3"))
    assert broker.arrived == ["a1", "a2", "a3"]


@pytest.mark.parametrize("route", [Handlers, Relay])
@each_seed
@pytest.mark.slow_except(12)
def test_each_message_with_an_id_arrives_at_most_once_or_its_drop_is_logged(create_broker, caplog, route, seed):
    broker, random = unreliable_broker(create_broker, "artemis", seed)
    caplog.set_level(logging.INFO, "jmsclient")
    members = [" ".join(f"{random.choice('abcdefgh')}{member}.{number}" for number in range(3)) for member in range(6)]
    calls = route(broker).run(call(*members[:2]), *map(call, members[2:])) or []
    texts = " ".join(members).split()
    for own in map(str.split, members):
        assert arrived_of(broker, own) == [text for text in own if text in broker.arrived]
    assert len({text[:2] for text in broker.arrived}) == len({text[0] for text in broker.arrived})
    if not any(publication.error for publication in calls):
        assert {text[0] for text in broker.arrived} == {text[0] for text in texts}
        assert warnings(caplog) <= len(texts) - len(broker.arrived) <= caplog.text.count("dropped")


@pytest.mark.parametrize("latency", [0.02, 0.3, 1.0])
@pytest.mark.parametrize("transacted", [False, True])
def test_slow_send_that_makes_progress_outlasts_its_timeout(create_broker, latency, transacted):
    broker, texts = create_broker("classic", latency=latency), [str(number) for number in range(300)]
    assert send(open_sender(broker, transacted=transacted)[1], lines(texts))[0] == texts
    assert (broker.discarded, broker.commits) == (0, not transacted)


@pytest.mark.parametrize("latency", [0.02, 0.3])
def test_slow_batch_of_the_relay_commits_its_progress_within_its_lease(create_broker, latency):
    broker, texts = create_broker("classic", latency=latency), [str(number) for number in range(200)]
    relay = Relay(broker)
    relay.store(outgoing(lines(texts)))
    while relay.rows:
        start = broker.timeline.now
        assert relay.send_batch().sent
        assert broker.timeline.now - start < 2.5
    assert (broker.arrived, broker.discarded) == (texts, 0)


def test_oversized_send_that_the_client_reports_later_is_logged_as_a_refused_send(create_broker, caplog):
    context = open_sender(create_broker())[0]._context
    context.endpoint = "the broker"
    context._on_exception(MessageTooLargeError("AMQ149005"))
    assert (caplog.messages, context.failure) == (["the broker refused a send: AMQ149005"], None)
