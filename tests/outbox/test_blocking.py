"""A message whose send always fails is brought to the front and named, and an operator can remove it."""

from contextlib import nullcontext
from unittest.mock import Mock
from uuid import uuid4

import pytest

from jmsclient import Queue, errors
from jmsclient.cli.main import main
from jmsclient.history import Complete, open_history
from jmsclient.history.outbox import OutboxQueue, OutboxStore
from jmsclient.message.commit_groups import GroupedContent
from jmsclient.operations.blocking_messages import blocking_messages, set_aside
from jmsclient.outbox.records import destination_of, new_content, to_record, uuid_of
from jmsclient.outbox.sender import BatchSender
from jmsclient.testing import ManualClock
from jmsclient_embedded.local.sender import EmbeddedSender
from tests.support.history import SHARED
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-82")
QUEUE = OutboxQueue("book", "queue:///orders")
UNKNOWN = errors.JmsClientError("XYZ0001")


def record(name, key=None, queue="orders"):
    """Return a message whose body and uuid are `name`. Those that start with "g" form a commit group."""
    content = new_content(Queue(queue), name, {"properties": {"uuid": name}})
    return to_record(Queue(queue), GroupedContent(content, "group") if name[0] == "g" else content, key)


def add(database, *records):
    database.exchange([Complete(trigger=QUEUE.trigger, id=uuid4().hex, token="token", outgoing=records)])


def run_batches(records, error, count):
    """Send batches that fail if they have a name with "X". Return the attempts, the sent names and the named messages."""
    attempts, sent, named = [], [], set()

    def send(contents, **_):
        attempts.append(" ".join(content.body() for content in contents))
        if "X" in attempts[-1]:
            raise error
        sent.extend(attempts[-1].split())

    resources, session = Mock(), Mock()
    session.senders.sender.return_value.send = send
    resources.sessions.borrow.return_value = nullcontext(session)
    sender, suspects = BatchSender(resources, ManualClock()), set()
    rows = [(position, each.key, each.envelope) for position, each in enumerate(records)]
    for _ in range(count):
        result = sender.send(records[0].destination, rows, suspects)
        assert not result.refused
        rows, suspects = [row for row in rows if row[0] not in result.sent], result.suspects
        named.update(map(uuid_of, result.blocking))
    return attempts, sent, named


@pytest.mark.parametrize("error", [UNKNOWN, errors.TransactionRolledBackError("backed out")])
@pytest.mark.parametrize("bad", [0, 1, 21, 63])
def test_failing_message_is_found_by_bisection(error, bad):
    names = ["X" if number == bad else str(number) for number in range(64)]
    assert run_batches([record(name) for name in names], error, 8)[1:] == (names[:bad], {"X"})


def test_bisection_keeps_the_order_of_each_key():
    _, sent, named = run_batches([record(name, name[0]) for name in ["a1", "b1", "b2", "a2", "cX", "c2"]], UNKNOWN, 10)
    assert (sorted(sent, key=lambda name: name[0]), named) == (["a1", "a2", "b1", "b2"], {"cX"})


def test_commit_group_is_named_and_never_split():
    attempts, _, named = run_batches([record(name) for name in ["a", "g1", "gX", "g3", "b", "c"]], UNKNOWN, 5)
    assert attempts == ["a g1 gX g3 b c", "a g1 gX g3", "a", "g1 gX g3", "g1 gX g3"]
    assert named == {"g1", "gX", "g3"}


def test_bisection_does_not_delay_another_route_of_the_queue():
    records = [record("X", "x", "/exchanges/shop/one"), *(record(name, "a", "/exchanges/shop/two") for name in "abc")]
    assert run_batches(records, UNKNOWN, 3)[1:] == (["a", "b", "c"], {"X"})


@pytest.mark.parametrize(
    ("error", "named"),
    [
        (errors.DestinationPausedError("paused"), {"a"}),
        (errors.SendError("rejected"), {"a"}),
        (errors.ResourceAllocationError("full"), {"a"}),
        (errors.ConnectionLostError("lost"), set()),
        (errors.SendError("unconfirmed", in_doubt=["id"]), set()),
    ],
)
def test_batch_stays_whole_after_a_known_error(error, named):
    assert run_batches([record("a"), record("X")], error, 2) == (["a X", "a X"], [], named)


def test_relay_names_each_failing_message_once(outbox, database, database_url, broker, receive, events, monkeypatch):
    send, failures = EmbeddedSender.send, []

    def fail(self, messages, **limits):
        if any("X" in message.body() for message in messages):
            failures.append(messages)
            raise UNKNOWN
        return send(self, messages, **limits)

    def named():
        return [uuid for event in events if event.name == "outbox_blocked" for uuid in event.fields["ids"]]

    monkeypatch.setattr(EmbeddedSender, "send", fail)
    monkeypatch.setattr("jmsclient.outbox.relay.RETRY_INTERVAL", 0.01)
    monkeypatch.setattr("jmsclient.outbox.blockage.NEXT_WARNING_DELAY", 0.0)
    with database:
        for name in ("a", "X1", "X2", "b"):
            outbox.send("orders", name, connection=database, properties={"uuid": name})
    with outbox.relay(broker) as relay:
        wait_until(lambda: len(failures) > 4)
        assert relay.send_standstill.cause == "cannot send to orders (first message: X1): XYZ0001"
        assert main(["outbox", "retry", "X1", "--to", "other", "--history", database_url]) == 0
        wait_until(lambda: "cannot send to other (first message: X1)" in relay.send_standstill.cause)
        assert main(["outbox", "drop", "X1", "--history", database_url]) == 0
        wait_until(lambda: "X2" in named())
        assert main(["outbox", "drop", "X2", "--history", database_url]) == 0
        assert [message.body for message in receive("orders", 2)] == ["a", "b"]
    assert named() == ["X1", "X2"]
    assert [event.name for event in events].count("outbox_delayed") == 1


def test_first_message_of_a_full_destination_is_named_only_after_a_long_wait(outbox, database, broker, events, monkeypatch):
    monkeypatch.setattr(EmbeddedSender, "send", Mock(spec=[], side_effect=errors.ResourceAllocationError("full")))
    monkeypatch.setattr("jmsclient.outbox.relay.RETRY_INTERVAL", 0.01)
    with database:
        uuid = outbox.send("orders", "large", connection=database)
    with outbox.relay(broker) as relay:
        wait_until(lambda: "outbox_delayed" in [event.name for event in events])
        assert relay.send_standstill.cause == "cannot send to orders: full"
        monkeypatch.setattr("jmsclient.outbox.blockage.FULL_NAMING_DELAY", 0.0)
        wait_until(lambda: any(uuid in event.text for event in events))


def test_repair_waits_for_a_send_that_outlasts_its_lease_until_the_relay_counts_as_dead(history, monkeypatch):
    monkeypatch.setattr("jmsclient.operations.blocking_messages.LEASE_TIMEOUT", 0.01)
    add(history, record("a"))
    store = history.outbox
    store.take(QUEUE, "slow relay", -1)
    with pytest.raises(errors.RequestTimeoutError, match="a relay is sending"), set_aside(store, blocking_messages(store)):
        pass
    monkeypatch.setattr("jmsclient.operations.blocking_messages.LEASE_GRACE", 0.0)
    with set_aside(store, blocking_messages(store)):
        assert len(store.refused(QUEUE, 10)) == 1
    assert not store.is_taken(QUEUE, 60)


def test_peek_shows_the_first_batch_despite_a_lease(history):
    assert history.outbox.peek(QUEUE) == []
    add(history, record("a"), record("b", "key"))
    default = OutboxStore.peek(history.outbox, QUEUE)
    assert history.outbox.take(QUEUE, "relay", 60) == history.outbox.peek(QUEUE) == default
    assert list(map(uuid_of, default)) == ["a", "b"]


def test_no_relay_gets_the_queue_during_a_repair(history):
    add(history, record("a"), record("b"))
    store = history.outbox
    with set_aside(store, selected := blocking_messages(store)):
        assert store.take(QUEUE, "relay", 60) is None
        selected[0].resolve(retry=False)
    with pytest.raises(errors.IllegalStateError, match="'a' no longer waits"), set_aside(store, selected):
        pass
    assert list(map(uuid_of, store.take(QUEUE, "relay", 60))) == ["b"]


class TestCommands:
    @pytest.fixture(autouse=True, params=SHARED)
    def _outbox(self, request, capsys):
        url = request.getfixturevalue("database_url" if request.param == "sqlite" else f"{request.param}_url")
        namespace = uuid4().hex
        self.run = lambda *words: (main(["outbox", *words, "--history", url, "--namespace", namespace]), *capsys.readouterr())
        with open_history(url, namespace=namespace) as self.database:
            self.store = self.database.outbox
            add(self.database, *(record(name, "key") for name in ("g1", "g2", "later")))
            yield

    def waiting(self):
        rows = self.store.take(QUEUE, "relay", 60)
        return [uuid_of(row) + destination_of("", row).replace("queue:///", " to ") for row in rows]

    @pytest.mark.parametrize(
        ("command", "left"),
        [
            ("drop g2", ["g1", "later"]),
            ("drop g1 g2 --held drop --trigger book", ["later"]),
            ("retry g1 --to other", ["g1 to other", "g2", "later"]),
        ],
    )
    def test_repair_changes_only_the_named_messages(self, command, left):
        code, _, notes = self.run(*command.split())
        assert (code, self.waiting()) == (0, left)
        assert "may have arrived already at orders" in notes

    def test_other_selections_change_nothing(self):
        for command in ("drop --all --yes", "retry --all --to other", "show g1"):
            assert self.run(*command.split())[0] == 0
        for command in ("drop later", "drop g1 unknown", "retry g1", "drop g1 --destination other"):
            assert self.run(*command.split())[0] == 1
        assert self.waiting() == ["g1", "g2", "later"]

    def test_message_can_be_shown_but_not_changed_while_a_relay_sends_it(self, monkeypatch):
        monkeypatch.setattr("jmsclient.operations.blocking_messages.LEASE_TIMEOUT", 0.01)
        before = self.waiting()
        assert "may have arrived already" in self.run("show", "g1")[1]
        code, _, notes = self.run("drop", "g1")
        assert code != 0
        assert "a relay is sending to orders" in notes
        assert self.waiting() == before

    def test_uuid_that_heads_two_queues_needs_a_destination(self):
        add(self.database, record("g1", queue="audit"))
        assert "add --destination" in self.run("drop", "g1")[2]
        assert self.run("drop", "g1", "--destination", "audit")[0] == 0
        assert (self.store.destinations("book"), len(self.waiting())) == ([QUEUE.destination], 3)

    def test_drop_of_a_refused_message_spares_a_waiting_one_with_its_uuid(self):
        add(self.database, record("g1", queue="audit"))
        audit = QUEUE._replace(destination="queue:///audit")
        self.store.settle(audit, "relay", [], {row[0]: "missing" for row in self.store.take(audit, "relay", 60)})
        assert self.run("drop", "g1", "--trigger", "book")[:2] == (0, "1 dropped\n")
        assert self.waiting() == ["g1", "g2", "later"]

    def test_list_points_out_old_messages_without_a_lease(self, monkeypatch):
        monkeypatch.setattr(type(self.store), "take", None)
        monkeypatch.setattr("jmsclient.cli.outbox.LONG_WAIT", 600)
        assert "/readyz" not in self.run("list")[2]
        monkeypatch.setattr("jmsclient.cli.outbox.LONG_WAIT", 0)
        code, rows, notes = self.run("list", "--format", "json")
        assert (code, rows) == (0, "")
        assert "messages for orders have waited" in notes
