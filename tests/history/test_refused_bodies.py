"""A body that is refused before any handler has run does not use up its key."""

from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from jmsclient import AcknowledgeMode, Delivery, Message, TriggerOptions, Worker, connect
from jmsclient.errors import HistoryUnavailableError, MessageFormatError
from jmsclient.history import Claim, HistoryTransaction, Release, State
from jmsclient.history.commands import INVALID_BODY, Reply
from jmsclient.trigger.pipeline import history_outage
from jmsclient.trigger.pipeline.claims import ClaimBatcher
from jmsclient.trigger.policies.unused_keys import _may_hide_own_run
from tests.support.history import COMPACT, FAKEREDIS, REAL, create_history
from tests.support.recorded import named
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-47")
INVALID, OTHER_INVALID, VALID = {"id": 17, "fare": "abc"}, {"id": 17}, {"id": 17, "fare": 12}
on_every_store = pytest.mark.parametrize("desk", ["memory", "sqlite", "sql", FAKEREDIS, *REAL, *COMPACT], indirect=True)


@dataclass
class Booking:
    id: int
    fare: int


class Desk:
    """Runs workers whose handlers record the fares that they get."""

    def __init__(self, connection, url, history):
        self.connection, self.url, self.history, self.fares = connection, url, history, []

    def strict(self, booking: Booking):
        self.fares.append(booking.fare)

    async def strict_async(self, booking: Booking, delivery: Delivery):
        self.fares.append(booking.fare)

    def strict_batch(self, bookings: list[Booking]):
        self.fares += [booking.fare for booking in bookings]

    def lenient(self, booking: dict, delivery: Delivery):
        delivery.once("charge", self.fares.append, booking.get("fare"))

    def failing(self, booking: dict):
        self.fares.append(booking["fare"])
        raise MessageFormatError("the handler has read something invalid")

    def run(self, *bodies, handler=None, properties=None, **settings):
        """Send the bodies, and run a worker until the queue is empty."""
        for body in bodies:
            self.connection.send("in", body, properties=properties)
        worker = Worker(self.url, history=self.history)
        worker.trigger("in", name="t", error_destination="failed", **{"id_from": "body.id", **settings})(handler or self.strict)
        with worker:
            wait_until(lambda: not self.count("in"))

    def count(self, queue):
        return len(self.connection.administration.messages(queue))

    def requeue_first(self):
        with self.connection.create_session() as session:
            letter = session.create_consumer("failed").receive(timeout=TIMEOUT)
            self.connection.send("in", letter)
            letter.acknowledge()

    def outcome(self):
        """Return the fares that have run, the number of dead letters, and the reasons of the parked messages."""
        return self.fares, self.count("failed"), [parked.reason for parked in self.history.in_doubt("t")]


@pytest.fixture
def desk(request, tmp_path):
    url = f"embedded://{tmp_path.name}"
    with connect(url) as connection, create_history(getattr(request, "param", "sqlite"), request, tmp_path) as history:
        with connection.create_session() as session:
            session.create_consumer("failed")  # creates the queue
        yield Desk(connection, url, history)


@on_every_store
@pytest.mark.parametrize(("on_error", "letters"), [("dead_letter", 2), ("acknowledge", 0)])
@pytest.mark.parametrize("body_check", [None, False])
def test_correction_runs_once(desk, on_error, letters, body_check):
    desk.run(INVALID, OTHER_INVALID, VALID, VALID, on_error=on_error, options=TriggerOptions(body_check=body_check))
    assert desk.outcome() == ([12], letters, [])


@pytest.mark.parametrize(
    ("handler", "settings"),
    [
        ("strict_async", {}),
        ("strict_batch", {"batch": 4}),
        ("strict", {"concurrency": 4}),
        ("strict", {"transacted": True}),
        ("strict", {"timeout": 20}),
        ("strict", {"decode": lambda message: message.body}),
        ("strict", {"id_from": None, "properties": {"uuid": "u"}}),
    ],
)
def test_correction_runs_in_each_kind_of_trigger(desk, handler, settings):
    desk.run(INVALID, handler=getattr(desk, handler), **settings)
    desk.run(VALID, handler=getattr(desk, handler), **settings)
    assert desk.outcome() == ([12], 1, [])


def test_correction_that_arrives_together_with_the_invalid_body_runs(desk):
    desk.run(INVALID, VALID, handler=desk.strict_batch, batch=4)
    assert desk.outcome() == ([12], 1, [])


@pytest.mark.parametrize("settings", [{"options": TriggerOptions(body_check=True)}, {"on_error": "redeliver", "max_deliveries": 1}])
def test_correction_runs_after_a_compared_or_redelivered_body(desk, settings):
    desk.run(INVALID, **settings)
    desk.run(VALID, **settings)
    assert desk.outcome() == ([12], 1, [])


@pytest.mark.parametrize("desk", ["sqlite", FAKEREDIS], indirect=True)
@pytest.mark.parametrize("body_check", [None, True])
def test_same_body_runs_once_the_handler_accepts_it(desk, body_check):
    desk.run(INVALID, options=TriggerOptions(body_check=body_check))
    desk.run(INVALID, handler=desk.lenient, options=TriggerOptions(body_check=body_check))
    assert desk.outcome() == (["abc"], 1, [])


@pytest.mark.parametrize("desk", ["sqlite", FAKEREDIS], indirect=True)
@pytest.mark.parametrize("bodies", [[INVALID], [INVALID, OTHER_INVALID]])
@pytest.mark.parametrize("key", [{}, {"id_from": None, "properties": {"uuid": "u"}}])
def test_requeued_dead_letter_runs_its_steps(desk, bodies, key):
    desk.run(*bodies, **key)
    desk.requeue_first()
    desk.run(handler=desk.lenient, **key)
    assert desk.outcome() == (["abc"], len(bodies) - 1, [])


def test_requeued_dead_letter_is_a_duplicate_after_its_correction(desk):
    desk.run(INVALID, VALID)
    desk.requeue_first()
    desk.run(handler=desk.lenient)
    assert desk.outcome() == ([12], 0, [])


def test_error_of_a_running_handler_uses_up_the_key(desk):
    desk.run(INVALID, VALID, handler=desk.failing)
    assert desk.outcome() == (["abc"], 1, ["id_reused"])


def test_refused_requeue_of_a_message_that_has_run_keeps_its_entry(desk):
    desk.run(INVALID, handler=desk.failing)
    desk.requeue_first()
    desk.run(VALID)
    assert desk.outcome() == (["abc"], 1, ["id_reused"])


def leave_entry(desk, to, **fields):
    key = {"trigger": "t", "id": "17", "source": "key", "token": "earlier"}
    assert all(reply.done for reply in desk.history.exchange([Claim(**key), Release(**key, to=to, **fields)]))


def test_refused_retry_of_a_message_that_has_run_keeps_its_entry(desk):
    leave_entry(desk, State.RETRYING)
    desk.run(INVALID, VALID)
    assert desk.outcome() == ([], 1, ["id_reused"])


@pytest.mark.slow
def test_correction_waits_for_an_unfinished_dead_letter_for_one_lease(desk):
    leave_entry(desk, State.FAILED, reason=INVALID_BODY, body_hash=b"x" * 32)
    left = desk.history.lookup("t", "17", source="key").fencing_token
    desk.run(VALID, lease=1)
    assert desk.outcome() == ([12], 0, [])
    assert desk.history.lookup("t", "17", source="key").fencing_token - left >= 1_000_000


def test_redelivery_of_the_refused_body_makes_no_second_dead_letter(desk):
    desk.run(INVALID)
    desk.connection.send("in", INVALID)
    with desk.connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        assert session.create_consumer("in").receive(timeout=TIMEOUT)
        session.rollback()
    desk.run()
    assert desk.outcome() == ([], 1, [])


@pytest.mark.parametrize("handler", ["strict", "parsing"])
def test_log_line_suggests_no_retry(desk, events, handler):
    def parsing(message: Message):
        message.get_body(bytes)

    desk.run(INVALID, handler=desk.strict if handler == "strict" else parsing, retry=5)
    [line] = named(events, "handler_failed")
    assert "MessageFormatError" in line.text
    assert "retr" not in line.text.lower()


@pytest.mark.parametrize("desk", ["sql", *[store for store in REAL if store.values[0] in ("postgresql", "mysql")]], indirect=True)
def test_correction_runs_in_a_history_transaction(desk):
    def book(booking: Booking, transaction: HistoryTransaction):
        desk.fares.append(booking.fare)

    desk.run(INVALID, VALID, VALID, handler=book)
    assert desk.outcome() == ([12], 1, [])


def test_correction_keeps_its_place_in_the_order(desk):
    desk.run(INVALID, VALID, {"id": 18, "fare": 13}, order_by=lambda message: "one", concurrency=4)
    assert desk.outcome() == ([12, 13], 1, [])


@pytest.mark.parametrize(("count", "since_loss", "is_taken"), [(2, 10.0, False), (2, 90.0, True), (1, 10.0, True)])
def test_redelivery_takes_no_key_that_it_may_have_taken_before_a_data_loss(count, since_loss, is_taken):
    entry = SimpleNamespace(updated=60.0)
    context = SimpleNamespace(
        declaration=SimpleNamespace(name="t", history=SimpleNamespace(seconds_since_loss=lambda _: since_loss))
    )
    item = SimpleNamespace(arrival=SimpleNamespace(delivery_count=count))
    assert _may_hide_own_run(context, item, Reply(done=False, cautious=True), entry) is not is_taken


PARSED_FARE = TriggerOptions(body_check=lambda message: str(int(message.body["fare"])))


def letter_reasons(desk):
    with desk.connection.create_session() as session:
        return [letter.properties["JMS_jmsclient_reason"] for letter in session.create_browser("failed")]


@on_every_store
def test_body_that_body_check_cannot_parse_is_recorded_as_invalid(desk, caplog):
    desk.run(INVALID, handler=desk.lenient, options=PARSED_FARE, retry=2)
    [report] = desk.history.reports(on_gap=str)
    assert (report.key, report.state, report.reason) == ("17", "dead-lettered", INVALID_BODY)
    assert letter_reasons(desk) == [INVALID_BODY]
    assert "body_check raised ValueError" in caplog.text
    assert [words for words in ("Traceback", "Retry(") if words in caplog.text] == []

    desk.run(OTHER_INVALID, VALID, VALID, options=PARSED_FARE)
    assert desk.outcome() == ([12], 2, [])


@pytest.mark.parametrize("state", [State.COMPLETED, State.RETRYING])
def test_body_that_body_check_cannot_parse_leaves_a_used_key_alone(desk, state):
    desk.history.claim("t", "17", source="key", token="first")
    if state is State.COMPLETED:
        desk.history.complete("t", "17", source="key", token="first")
    else:
        desk.history.release("t", "17", source="key", token="first", to=state)
    desk.run(INVALID, handler=desk.lenient, options=PARSED_FARE, in_doubt="run")
    entry = desk.history.lookup("t", "17")
    assert (entry.state, entry.token, desk.outcome()) == (state, "first", ([], 1, []))


def test_body_that_body_check_cannot_parse_does_not_delay_an_earlier_message_with_its_key(desk):
    desk.run(VALID, INVALID, {"id": 18, "fare": 13}, handler=desk.strict_batch, batch=4, options=PARSED_FARE)
    assert desk.outcome() == ([12, 13], 1, [])


@pytest.mark.parametrize("requeues", [1, 2])
def test_dead_letter_of_body_check_runs_once_the_function_accepts_it(desk, requeues):
    desk.connection.send("in", INVALID)
    for _ in range(requeues):
        desk.run(options=PARSED_FARE)
        desk.requeue_first()
    desk.run(handler=desk.lenient, options=TriggerOptions(body_check=lambda message: str(message.body["fare"])))
    assert desk.outcome() == (["abc"], 0, [])


@pytest.mark.parametrize("desk", ["memory"], indirect=True)
def test_body_that_body_check_cannot_parse_does_not_run_during_an_outage(desk, monkeypatch):
    monkeypatch.setattr(desk.history, "exchange", Mock(side_effect=HistoryUnavailableError("it is down")))
    desk.run(INVALID, handler=desk.failing, options=PARSED_FARE, history_unavailable="run")
    assert (desk.fares, letter_reasons(desk)) == ([], [INVALID_BODY])


@pytest.mark.parametrize("desk", ["memory"], indirect=True)
def test_correction_runs_after_body_check_has_refused_a_body_during_an_outage(desk, monkeypatch, events):
    monkeypatch.setattr(history_outage, "FIRST_PROBE_DELAY", 0.01)
    worker = Worker(desk.url, history=desk.history)
    settings = {"id_from": "body.id", "options": PARSED_FARE, "history_unavailable": "run"}
    worker.trigger("in", name="t", error_destination="failed", **settings)(desk.strict)
    with worker:
        with monkeypatch.context() as outage:
            outage.setattr(desk.history, "exchange", Mock(side_effect=HistoryUnavailableError("it is down")))
            desk.connection.send("in", INVALID)
            wait_until(lambda: desk.count("failed") and not desk.count("in"))
        wait_until(lambda: named(events, "history_back"))
        assert desk.history.lookup("t", "17") is None
        desk.connection.send("in", VALID)
        wait_until(lambda: not desk.count("in"))
    assert desk.outcome() == ([12], 1, [])


def test_body_that_body_check_cannot_parse_leaves_no_entry_that_hides_an_earlier_key(desk, monkeypatch):
    prepare = ClaimBatcher._prepare_claim

    def with_earlier_key(claims, arrival):
        item = prepare(claims, arrival)
        item.earlier_keys = [("017", "key")]
        return item

    monkeypatch.setattr(ClaimBatcher, "_prepare_claim", with_earlier_key)
    desk.run(INVALID, options=PARSED_FARE)
    assert (desk.history.lookup("t", "17"), letter_reasons(desk)) == (None, [INVALID_BODY])


def test_log_names_the_triggers_policy_although_the_message_is_parked(desk, caplog):
    desk.run(INVALID, VALID, handler=desk.failing, in_doubt="run")
    assert "Policy: run, but in this case the message is parked." in caplog.text
