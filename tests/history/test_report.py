"""`DocumentHistory.report`, `lookup` and `steps` tell what happened to a key, under the names that the commands take."""

import time
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock
from uuid import UUID

import pytest
import redis

from jmsclient import ConfigurationError, Delivery, HistoryUnavailableError, NoEffectError, Worker
from jmsclient.history import DocumentHistory, Entry, Forget, State, open_history
from jmsclient.history.ids import stored_id
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.redis.request_limit import MAX_ARGUMENTS
from jmsclient.history.report import step_decision
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.steps import Ledger, Step, StoredStep
from jmsclient.history.trigger_records import TriggerFacts, TriggerRecord
from jmsclient.operations.dropped_keys import forget_keys
from jmsclient.trigger.state.work_item import separate_id
from tests.support.history import FAKEREDIS, KINDS
from tests.support.waiting import wait_until

ORDERS = "queue:///orders"
LONG = "x" * 300
HASH = bytes(range(32))


class MinimalStore(DocumentHistory):
    """Implements only the abstract methods, and counts its reads."""

    def __init__(self):
        self.inner, self.reads = MemoryHistory(), []

    def exchange(self, commands):
        return self.inner.exchange(commands)

    def lookup_many(self, trigger, ids):
        pairs = [(id_, source) for id_, source in ids]
        self.reads.append(len(pairs))
        return self.inner.lookup_many(trigger, pairs)

    def in_doubt(self, trigger=None):
        return self.inner.in_doubt(trigger)

    def purge_expired(self):
        return 0

    def statistics(self):
        return self.inner.statistics()

    def close(self):
        self.inner.close()


def complete(history, key, *, trigger=ORDERS, source="key", outcome="done"):
    history.claim(trigger, key, source=source, token="a")
    history.complete(trigger, key, source=source, token="a", outcome=outcome)


def park(history, key, reason, source="key"):
    history.park(ORDERS, key, source=source, token="a", envelope=b"x", reason=reason)


def start(history, trigger, sources='[["queue:///orders"], null, null]', history_ttl=30 * 86400.0):
    record = TriggerRecord(history.notices, trigger, history_ttl=history_ttl, lease=30.0, wall=time.time)
    record.open(TriggerFacts(), sources, is_new=False)
    record.announce(TriggerFacts())


def states(history, trigger, keys):
    return [report.state for report in history.report(trigger, keys)]


def test_each_state_is_reported_in_the_order_of_the_keys(history):
    for outcome in ("done", "dead_lettered", "given_up", "corrected", "joined", "resolver: duplicate"):
        complete(history, outcome, outcome=outcome)
    complete(history, "forgotten")
    history.exchange([Forget(trigger=ORDERS, id="forgotten", source="key", token="", by="ada")])
    for key, lease in (("running", 30.0), ("abandoned", 0.0), ("retrying", 30.0)):
        history.claim(ORDERS, key, token="a", lease=lease)
    history.release(ORDERS, "retrying", token="a", to=State.RETRYING)
    for reason in ("step", "behind", "timeout"):
        park(history, reason, reason)
    history.decide("orders", "timeout", "duplicate", "ada")
    expected = {
        "absent": "no record",
        "timeout": "decided",
        "done": "completed",
        "resolver: duplicate": "completed",
        "dead_lettered": "dead-lettered",
        "given_up": "discarded",
        "step": "parked",
        **{state: state for state in ("behind", "corrected", "joined", "forgotten", "running", "abandoned", "retrying")},
    }

    reports = history.report("orders", iter([*expected, "done"]))

    assert [(report.key, report.state) for report in reports] == [*expected.items(), ("done", "completed")]
    decided = reports[1]
    assert (decided.trigger, decided.reason, decided.decision.kind, decided.decision.by) == (ORDERS, "timeout", "duplicate", "ada")
    for instant in (decided.decision.at, reports[2].updated_at):
        assert abs(instant - datetime.now(UTC)) < timedelta(seconds=30)


@pytest.mark.slow_except(2)
def test_every_form_of_a_key_is_found(history):
    uuid = UUID(int=7)
    stored = {
        81: ("81", "key"),
        uuid: (str(uuid), "uuid"),
        "ID:1": ("ID:1", "JMSMessageID"),
        "own": ("ID:AMQP_NO_PREFIX:own", "JMSMessageID"),
        LONG: (LONG, "key"),
        stored_id(LONG): (LONG, "key"),
        r"a\tb": ("a\tb", "key"),
        "set": ("set", "activation"),
        f"80#{HASH.hex()[:16]}": (separate_id("80", HASH), "id_reused"),
        f"{LONG}#{HASH.hex()[:16]}": (f"{stored_id(LONG)}#{HASH.hex()[:16]}", "id_reused"),
        f"{LONG}@orders.eu": (f"{stored_id(LONG)}@orders.eu", "uuid"),
    }
    for id_, source in set(stored.values()):
        complete(history, id_, source=source)
    found = [(report.id, report.source, report.others) for report in history.report("orders", stored)]
    assert found == [(stored_id(id_), source, ()) for id_, source in stored.values()]
    assert {history.lookup("orders", key).outcome for key in stored} == {"done"}
    assert history.lookup("orders", "81", source="uuid") is None


@pytest.mark.parametrize("has_records", [True, False])
@pytest.mark.slow_except(2)
def test_trigger_name_wins_over_the_short_form_of_a_queue(history, has_records):
    complete(history, "1")
    complete(history, "2", trigger="orders", outcome="dead_lettered")
    history.exchange([Ledger(steps={"pay": StoredStep("done", 1.0)}).replacement(ORDERS, "1")])
    for trigger in (ORDERS, "orders") if has_records and history.notices else ():
        start(history, trigger)
    assert states(history, "orders", ["1"]) == ["no record"]
    assert states(history, "orders", ["1", "2"]) == ["no record", "dead-lettered"]
    assert (history.lookup("orders", "1"), history.steps("orders", "1")) == (None, [])
    assert states(history, ORDERS, ["1", "2"]) == ["completed", "no record"]


def test_short_names_of_a_join_and_a_wildcard(tmp_path):
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        complete(history, "7", trigger="and:queue:///a,queue:///b", source="activation")
        start(history, "queue:///orders.%2A", '[["queue:///orders.%2A"], null, null]')
        complete(history, "7@orders.eu", trigger="queue:///orders.%2A", source="uuid")
        assert states(history, "and:a,b", ["7"]) == ["completed"]
        copy, plain = history.report("orders.*", ["7@orders.eu", "7"])
        assert (copy.state, "ID@QUEUE" in plain.note) == ("completed", True)


def test_key_leads_to_its_parked_messages_with_other_bodies(history):
    complete(history, "80", source="uuid")
    complete(history, "8", source="uuid")
    for key in ("80", "expired"):
        park(history, separate_id(key, HASH), "id_reused", source="id_reused")
    reused, expired, other = history.report("orders", [80, "expired", 8])
    assert [(each.key, each.state) for each in (reused, *reused.others)] == [
        ("80", "completed"),
        (separate_id("80", HASH), "parked"),
    ]
    assert ("KEY#HASH" in reused.note, expired.others[0].state, other.others, other.note) == (True, "parked", (), None)


def test_join_set_comes_before_a_member_with_the_same_id():
    with MemoryHistory() as history:
        complete(history, "7", source="activation", outcome="dead_lettered")
        complete(history, "7", source="uuid", outcome="joined")
        assert states(history, "orders", [7]) == ["dead-lettered"]


def test_join_set_and_message_without_a_run_claim_no_decision_or_start(monkeypatch):
    entries = {
        "waits": Entry(state=State.IN_DOUBT, decision="join", decided_by="join", attempt=0),
        "complete": Entry(state=State.IN_DOUBT, decision="new", decided_by="join"),
    }
    with MemoryHistory() as history:
        monkeypatch.setattr(history, "lookup_many", lambda _, ids: [entries.get(id_) if of == "key" else None for id_, of in ids])
        waits, complete_set = history.report(ORDERS, entries)
    assert (waits.state, waits.started_at, complete_set.decision) == ("joining", None, None)


def test_only_the_deciders_own_answer_makes_a_decision_one_about_a_step():
    answered = [Step(name="charge", state="done", result=None, at=1.0, decided_by="ada", note=None)]
    assert [step_decision(answered, by) for by in ("ada", "bob")] == ["step done", None]


def test_short_name_of_a_recorded_trigger_is_resolved_although_only_others_have_entries(tmp_path):
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        start(history, ORDERS)
        complete(history, "1", trigger="refunds")
        [report] = history.report("orders", ["1"])
    assert (report.trigger, report.retention) == (ORDERS, timedelta(days=30))


def test_message_that_no_worker_holds_may_be_a_dead_letter():
    with MemoryHistory() as history:
        for key, lease in (("waits", 30.0), ("returned", 0.0)):
            history.claim(ORDERS, key, token="a")
            history.release(ORDERS, key, token="a", to=State.RETRYING, lease=lease)
        waits, returned = history.report("orders", ["waits", "returned"])
        assert (waits.note, "may have dead-lettered it" in returned.note) == (None, True)


def test_key_with_several_sources_reports_the_latest_entry_first():
    with MemoryHistory() as history:
        complete(history, "1", source="uuid", outcome="dead_lettered")
        complete(history, "1")
        [report] = history.report("orders", ["1"])
        assert [(each.source, each.state) for each in (report, *report.others)] == [("key", "completed"), ("uuid", "dead-lettered")]


@pytest.mark.parametrize("history", [kind for kind in KINDS if kind != "memory"], indirect=True)
def test_no_record_names_the_retention_or_an_unknown_trigger(history):
    start(history, ORDERS)
    history.trust([ORDERS])
    [report] = history.report("orders", ["1"])
    assert (report.state, report.retention, report.may_be_lost, report.lost_at) == ("no record", timedelta(days=30), False, None)
    assert report.note == "The message may have been handled, because a key is kept only for 30 days."
    assert "No worker has recorded a trigger 'odrers'" in history.report("odrers", ["1"])[0].note


@pytest.mark.real
@pytest.mark.slow
def test_no_record_names_a_data_loss(start_redis):
    server = start_redis()
    with open_history(server.url) as history:
        history.trust()
        complete(history, "1")
    server.restart()
    with open_history(server.url) as history:
        completed, missing = history.report("orders", ["1", "2"])
    assert (completed.may_be_lost, missing.may_be_lost, "may have lost data" in missing.note) == (False, True, True)
    assert abs(missing.lost_at - datetime.now(UTC)) < timedelta(seconds=30)


def test_history_without_readable_notices_still_reports(tmp_path, monkeypatch):
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        complete(history, "1")
        monkeypatch.setattr(history, "notices", Mock(read=Mock(side_effect=HistoryUnavailableError("no such table"))))
        assert states(history, "orders", ["1", "2"]) == ["completed", "no record"]


def test_store_with_only_the_contract_needs_a_few_reads_for_each_500_keys():
    with MinimalStore() as history:
        complete(history, "999")
        assert states(history, "orders", range(1000)) == ["no record"] * 999 + ["completed"]
        history.reads.clear()
        history.report(ORDERS, range(1000))
        assert len(history.reads) == 4
        assert history.lookup("orders", "999").outcome == "done"


@pytest.mark.parametrize("ids", [["81"], [(81, "key")], ("81", "key"), [("81", "key", "x")], "81"])
def test_lookup_many_refuses_an_id_that_is_no_pair(ids):
    for store in (MemoryHistory, MinimalStore):
        with store() as history, pytest.raises(ConfigurationError, match="not a pair"):
            history.lookup_many(ORDERS, ids)


@pytest.mark.parametrize("keys", ["81", [("81", "key")], [None], [b"81"], [81.0]])
def test_report_refuses_what_is_no_list_of_keys(keys):
    with MemoryHistory() as history, pytest.raises(ConfigurationError, match="expected"):
        history.report(ORDERS, keys)


def test_no_attribute_calls_a_success_dead_lettered():
    entry = Entry(state=State.COMPLETED, outcome="done")
    assert "dead_lettered" not in [getattr(entry, name) for name in dir(entry) if not name.startswith("_")]


@pytest.mark.slow
@pytest.mark.rule("TR-68")
def test_report_follows_a_drop_and_a_step_that_a_person_has_marked_as_done(jms, tmp_path):
    worker = Worker(name="shop")

    def charge(order):
        if order.get("error"):
            raise {"refused": NoEffectError, "unclear": ValueError}[order["error"]]("no")

    @worker.trigger("orders", id_from="body.id", history_ttl=timedelta(days=30), error_destination="failed")
    def pay(order: dict, delivery: Delivery):
        delivery.once("charge", charge, order)

    with open_history(f"sqlite:{tmp_path / 'history.db'}", namespace="shop") as history:
        start(history, ORDERS)  # the fixture keeps its records to itself
        jms.run(worker, history=history)
        for number, error in enumerate((None, "refused", "unclear")):
            jms.send("orders", {"id": number, "error": error})
        jms.settled()
        before = [(each.state, each.reason, each.attempts, each.steps[0].state) for each in history.report("orders", range(3))]
        assert before == [
            ("completed", None, 1, "done"),
            ("dead-lettered", "handler_failed", 1, "not_done"),
            ("parked", "step", 1, "unfinished"),
        ]
        assert [step.name for step in history.steps("orders", "0")] == ["charge"]

        forget_keys(history, jms.dead_letters, "bob")
        history.decide_step("orders", "2", done=True, by="ada")
        wait_until(lambda: states(history, "orders", [2]) == ["completed"])

        after = [(each.state, each.decision.kind, each.decision.by, each.retention) for each in history.report("orders", [1, 2])]
        assert after == [("dropped", "drop", "bob", timedelta(days=30)), ("completed", "step done", "ada", timedelta(days=30))]
        jms.send("orders", {"id": 1})
        wait_until(lambda: states(history, "orders", [1]) == ["completed"])
        jms.stop()


@pytest.mark.slow_except(3)
def test_large_report_finds_the_few_keys_of_each_source(history):
    for key, source in (("3", "uuid"), ("50", "key"), ("99", "activation")):
        complete(history, key, source=source)
    history.claim(ORDERS, "7", token="a")
    found = {report.key: (report.source, report.state) for report in history.report(ORDERS, range(100)) if report.id}
    completed = {"3": ("uuid", "completed"), "50": ("key", "completed"), "99": ("activation", "completed")}
    assert found == completed | {"7": ("JMSMessageID", "running")}


@pytest.mark.parametrize("history", [FAKEREDIS], indirect=True)
def test_large_redis_lookup_finds_its_keys_if_exists_is_refused(history, monkeypatch):
    complete(history, "1")
    query = history._query

    def refuse_exists(key, requests):
        return [redis.ResponseError("NOPERM")] * len(requests) if requests[0][0] == "EXISTS" else query(key, requests)

    monkeypatch.setattr(history, "_query", refuse_exists)
    entries = history.lookup_many(ORDERS, [(str(key), "key") for key in range(1, 300)])
    assert [entry is not None for entry in entries] == [True] + [False] * 298


@pytest.mark.real
@pytest.mark.parametrize("history", ["redis"], indirect=True)
def test_large_redis_lookup_reads_only_the_sources_that_are_in_use(history, monkeypatch):
    complete(history, "1")
    monkeypatch.setattr(history._connections, "execute", execute := Mock(wraps=history._connections.execute))
    entries = history.lookup_many(ORDERS, [(str(key), "uuid") for key in range(5000)] + [("1", "key"), ("2", "key")])
    requests = [request for call in execute.call_args_list for request in call.args[1]]
    assert [entry is not None for entry in entries] == [False] * 5000 + [True, False]
    assert sum(request[0] == "PTTL" for request in requests) == 2
    assert max(map(len, requests)) <= MAX_ARGUMENTS


@pytest.mark.real
@pytest.mark.parametrize("history", ["postgresql", "mysql"], indirect=True)
def test_sql_lookup_reads_the_renewals_only_of_running_entries(history, monkeypatch):
    complete(history, "1")
    history.claim(ORDERS, "2", source="key", token="a", lease=0.0)
    history.claim(ORDERS, "key:2", source="renewal", token="a")
    with history._reading() as driver:
        dialect = dialect_of(driver)
    monkeypatch.setattr(dialect, "read", read := Mock(wraps=dialect.read))
    _, running, absent = history.lookup_many(ORDERS, [(key, "key") for key in "123"])
    assert (running.lease_alive, absent) == (True, None)
    assert [key[3] for call in read.call_args_list for key in call.args[1] if key[2] == "renewal"] == ["key:2"]
